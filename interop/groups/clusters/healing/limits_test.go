package healing

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"quorate/interop/harness/cluster"
)

func TestLoneMemberGoesOn(t *testing.T) {
	c := cluster.New(t, flags, q)
	c.Start()
	m, began := c.Members[0], time.Now()
	flip(t, c, m, storePods(t, c, 400))
	awaitLine(t, c, m, began, "found damage in the database")
	// It asks for a repair every two seconds.
	time.Sleep(3 * time.Second)
	_, err := m.Client().Put(t.Context(), "still", "served")
	c.Must(err)
	status, err := m.Status(t.Context())
	c.Must(err)
	says(t, "Status", strings.Join(status.Errors, "\n"), "the database waits for a repair: ")
	doctorSays(t, m, "CRITICAL (damaged)", "restore a backup")
	explainSays(t, c, began, "The database of m1 was damaged", "no repair has begun")
}

func TestAmongEtcdMembersIsRefused(t *testing.T) {
	c := cluster.New(t, nil, q, e, e)
	c.Start()
	m := c.Members[0]
	oldID := id(t, c, m)
	wipe(c, m)
	m.Flags = flags
	c.Must(m.Spawn())
	c.Must(m.AwaitEnd(time.Minute))
	says(t, "the log", m.LogTail(), "it is an etcd", "remove this member from the cluster, add it again")
	c.Leader()
	listed, err := c.Listed(t.Context(), m)
	if c.Must(err); m.ExitCode() != 1 || listed != oldID {
		t.Errorf("it has ended with status %d, and its id %x is now %x", m.ExitCode(), oldID, listed)
	}
	// The procedure that it has named.
	m.Flags = nil
	c.Renew(m)
	c.Must(m.Spawn())
	awaitSound(t, c)
}

func TestTwoLostVolumesFoundNoCluster(t *testing.T) {
	c := cluster.New(t, flags, q, q, q)
	c.Start()
	lost, began := c.Members[1:], time.Now()
	for _, m := range lost {
		wipe(c, m)
	}
	for _, m := range lost {
		c.Must(m.Spawn())
	}
	for _, m := range lost {
		awaitLine(t, c, m, began, "waiting for a majority")
		response, err := m.HTTP().Get(m.ClientURL + "/health")
		c.Must(err)
		if response.Body.Close(); response.StatusCode != 503 {
			t.Errorf("/health of %s is %s", m, response.Status)
		}
	}
	doctorSays(t, c.Members[0], "CRITICAL (no-quorum)", "Only a majority can repair or replace m2 and m3", "member-mending")
	explainSays(t, c, began, "It waits for a majority")
}

func TestAddedLearnerIsPromotedOnRequest(t *testing.T) {
	c := cluster.New(t, nil, q, q, q)
	c.Start()
	m := c.JoinAsLearner(q)
	oldID := id(t, c, m)
	time.Sleep(2 * time.Second)
	await(t, c, "without the flag it stays a learner", func(ctx context.Context) error {
		status, err := m.Status(ctx)
		if err == nil && !status.IsLearner {
			c.Must(fmt.Errorf("%s was promoted unasked", m))
		}
		return err
	})
	c.Must(m.Stop())
	m.Flags = []string{"--auto-promote"}
	c.Must(m.Spawn())
	if awaitSound(t, c); id(t, c, m) != oldID {
		t.Error("it has another id")
	}
}

// Over this damage redb would panic twice, and Rust would abort the process.
func TestDamageInTheListOfFreedPages(t *testing.T) {
	const pageBytes, listBytes = 4096, 2 + 200*8
	c := cluster.New(t, nil, q, q, q)
	c.Start()
	m := c.Members[0]
	storePods(t, c, 400)
	oldID, path := id(t, c, m), filepath.Join(m.DataDir, "member/snap/quorate.redb")
	c.Must(m.Stop())
	content, err := os.ReadFile(path)
	c.Must(err)
	for page := range slices.Chunk(content, pageBytes) {
		// A leaf has its kind, the number of entries, the end of each value, and then keys of 16 bytes.
		count := uint32(binary.LittleEndian.Uint16(page[2:]))
		if page[0] == 1 && binary.LittleEndian.Uint32(page[4:]) == 4+count*(4+16)+listBytes {
			page[3] ^= 0x40
		}
	}
	c.Must(os.WriteFile(path, content, 0o600))
	began := time.Now()
	c.Must(m.Spawn())
	_, err = c.Leader().Client().Put(t.Context(), "a write", "")
	c.Must(err)
	awaitLine(t, c, m, began, "the checksums of its pages are wrong: redb's own tables")
	awaitSound(t, c)
	if equalHashes(t, c); id(t, c, m) != oldID {
		t.Errorf("%s has lost its id", m)
	}
}
