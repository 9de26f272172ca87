package healing

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/interop/harness/cluster"
)

const pageBytes = 4096

func database(m *cluster.Member) string { return filepath.Join(m.DataDir, "member/snap/quorate.redb") }

func content(c *cluster.Cluster, m *cluster.Member) []byte {
	found, err := os.ReadFile(database(m))
	c.Must(err)
	return found
}

// v2 returns the body of any response but a failure of the server.
func v2(m *cluster.Member, method, path string) (string, error) {
	request, err := http.NewRequest(method, m.ClientURL+"/v2/keys/"+path, nil)
	if err != nil {
		return "", err
	}
	response, err := m.HTTP().Do(request)
	if err != nil {
		return "", err
	}
	defer response.Body.Close()
	if response.StatusCode >= 500 {
		return "", fmt.Errorf("status %s", response.Status)
	}
	body, err := io.ReadAll(response.Body)
	return string(body), err
}

func putV2(c *cluster.Cluster, value string) {
	for number := range keyCount {
		_, err := v2(c.Members[0], "PUT", fmt.Sprintf("lock-%d?value=%s", number, value))
		c.Must(err)
	}
}

// responses reads all data of the member. It fails the test at the first response that differs from `wanted`.
func responses(t *testing.T, c *cluster.Cluster, m *cluster.Member, wanted []string) (all []string) {
	ask := func(question func(context.Context) (string, error)) {
		var response string
		await(t, c, "a response of "+m.Name, func(ctx context.Context) (err error) {
			mustRun(c, m)
			response, err = question(ctx)
			return err
		})
		if wanted != nil && response != wanted[len(all)] {
			t.Fatalf("response %d of %s is wrong: %.300s", len(all), m, response)
		}
		all = append(all, response)
	}
	for number := range keyCount {
		ask(func(context.Context) (string, error) { return v2(m, "GET", fmt.Sprint("lock-", number)) })
	}
	ask(func(context.Context) (string, error) { return v2(m, "GET", "?sorted=true") })
	ask(func(ctx context.Context) (string, error) {
		found, err := m.Client().Get(ctx, "", clientv3.WithPrefix())
		if err != nil {
			return "", err
		}
		var text strings.Builder
		for _, pair := range found.Kvs {
			fmt.Fprintf(&text, "%s %d %s\n", pair.Key, pair.ModRevision, pair.Value)
		}
		return text.String(), nil
	})
	return all
}

// The full form makes 500 damages, half of them with the initial corruption check.
func TestRandomDamage(t *testing.T) {
	t.Parallel()
	rounds := 10
	if os.Getenv("QUORATE_INTEROP_FULL") != "" {
		rounds = 250
	}
	for seed, checks := range []string{"true", "false"} {
		t.Run(checks, func(t *testing.T) {
			c := filled(t, "--feature-gates=InitialCorruptCheck="+checks, "--scrub-interval=0")
			m, rng := c.Members[2], rand.New(rand.NewPCG(uint64(seed), 0))
			putV2(c, strings.Repeat("v", 200))
			for number := range keyCount {
				_, err := m.Client().Put(t.Context(), fmt.Sprint("large/", number), string(random(number*40)))
				c.Must(err)
			}
			wanted := responses(t, c, m, nil)
			c.Must(m.Stop())
			intact := content(c, m)
			place := func() int {
				for {
					if at := rng.IntN(len(intact)); intact[at] != 0 && intact[at] != 0xff {
						return at
					}
				}
			}
			for round := range rounds {
				damaged, at, kind := bytes.Clone(intact), place(), rng.IntN(8)
				page := damaged[at-at%pageBytes:][:pageBytes]
				switch kind {
				case 0:
					clear(page)
				case 1:
					copy(page, intact[place()/pageBytes*pageBytes:])
				case 2:
					damaged = damaged[:at]
				case 3, 4:
					page[rng.IntN(64)] ^= 1 << rng.IntN(8)
				default:
					damaged[at] ^= byte(1 + rng.IntN(255))
				}
				t.Logf("round %d: damage %d at %d", round, kind, at)
				c.Must(os.WriteFile(database(m), damaged, 0o600))
				// Only three repairs a day are allowed.
				c.Must(os.WriteFile(filepath.Join(m.DataDir, "member/allow-repairs"), nil, 0o600))
				c.Must(m.Spawn())
				responses(t, c, m, wanted)
				c.Must(m.Kill())
			}
			t.Logf("%d damages, %d repairs", rounds, strings.Count(m.Log(), "repaired the database"))
		})
	}
}

func TestOutdatedPageOfV2KeysDoesNotSpread(t *testing.T) {
	c := filled(t)
	donor, lost := c.Members[0], c.Members[1]
	// In a page of v2_node the keys follow each other, and each begins with a zero.
	pagesWith := func(value string) (file []byte, pages [][]byte) {
		putV2(c, value)
		c.Must(donor.Stop())
		file = content(c, donor)
		for at := 0; at+pageBytes <= len(file); at += pageBytes {
			if page := file[at : at+pageBytes]; bytes.Count(page, []byte(value)) == keyCount && bytes.Contains(page, []byte("/1/lock-0\x00")) {
				pages = append(pages, page)
			}
		}
		if len(pages) == 0 {
			t.Fatal("no page has all v2 keys")
		}
		return file, pages
	}
	_, old := pagesWith("old-owner")
	c.Must(donor.Spawn())
	awaitSound(t, c)
	file, pages := pagesWith("new-owner")
	for _, page := range pages {
		copy(page, old[0])
	}
	wanted := responses(t, c, c.Members[2], nil)
	c.Must(os.WriteFile(database(donor), file, 0o600))
	c.Must(lost.Kill())
	c.Must(os.Truncate(database(lost), 0))
	each(c, c.Members[:2], (*cluster.Member).Spawn)
	responses(t, c, lost, wanted)
	responses(t, c, donor, wanted)
}

func TestFlippedBitInAV2NameFreesNoLock(t *testing.T) {
	c := filled(t, "--scrub-interval=0")
	m, name := c.Members[0], []byte("/1/lock-7")
	putV2(c, "owner")
	wanted := responses(t, c, m, nil)
	c.Must(m.Stop())
	if !bytes.Contains(content(c, m), name) {
		t.Fatal("the database lacks the name")
	}
	c.Must(os.WriteFile(database(m), bytes.ReplaceAll(content(c, m), name, []byte("/1/lock-w")), 0o600))
	c.Must(m.Spawn())
	await(t, c, "a try to take the lock", func(context.Context) error {
		response, err := v2(m, "PUT", "lock-7?value=thief&prevExist=false")
		if err == nil && !strings.Contains(response, "Key already exists") {
			t.Fatalf("the lock has a second owner: %s", response)
		}
		return err
	})
	responses(t, c, m, wanted)
}

func TestTwoDamagedMembersKeepTheirVotes(t *testing.T) {
	twoDamaged(t, func(m *cluster.Member) { m.Client().Get(t.Context(), victimKey) })
}

// Both members meet their damage while they apply the same entry.
func TestTwoMembersThatCannotApplyKeepAQuorum(t *testing.T) {
	twoDamaged(t, func(m *cluster.Member) {
		m.Client().Txn(t.Context()).If(clientv3.Compare(clientv3.Value(victimKey), "=", "")).Then(clientv3.OpPut("a", "")).Commit()
	})
}

func TestDatabaseThatWasOverwrittenUnderEtcdsNameIsRepaired(t *testing.T) {
	c := filled(t)
	m := c.Members[0]
	c.Must(m.Stop())
	c.Must(os.WriteFile(filepath.Join(m.DataDir, "member/snap/db"), random(1<<16), 0o600))
	c.Must(m.Spawn())
	hasKeys(t, c, "real/", m)
}

func twoDamaged(t *testing.T, meetDamage func(*cluster.Member)) {
	c := filled(t, "--scrub-interval=0")
	victim, healthy := storePods(t, c, 400), c.Members[2]
	for _, m := range c.Members[:2] {
		flip(t, c, m, victim)
		c.Must(m.Stop())
		c.Must(m.Spawn())
		awaitSound(t, c)
	}
	for _, m := range c.Members[:2] {
		go meetDamage(m)
	}
	var longest time.Duration
	last := time.Now()
	await(t, c, "both are repaired", func(ctx context.Context) error {
		if _, err := healthy.Client().Put(ctx, "meanwhile", ""); err != nil {
			return err
		}
		longest, last = max(longest, time.Since(last)), time.Now()
		if !c.Members[0].HasLogged("repaired the database") || !c.Members[1].HasLogged("repaired the database") {
			return os.ErrNotExist
		}
		return nil
	})
	t.Logf("the longest time between two writes: %s", longest)
	awaitSound(t, c)
	equalHashes(t, c)
}
