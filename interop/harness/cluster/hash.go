package cluster

import (
	"context"
	"fmt"
)

// MemberHash is the hash of a member's content at a revision.
type MemberHash struct {
	Member          *Member
	Revision        int64
	CompactRevision int64
	Hash            uint32
}

// Hashes returns the hash of every running member at the newest revision. It covers the whole content, including old
// versions of keys, and works under load.
func (c *Cluster) Hashes() []MemberHash {
	c.t.Helper()
	// At a revision that was just compacted, etcd returns another hash, which it computed during the compaction. So this
	// makes a new revision.
	var revision int64
	c.Eventually("a write", func(ctx context.Context) error {
		response, err := c.via(nil).Client().Put(ctx, "hash-marker", "")
		if err == nil {
			revision = response.Header.Revision
		}
		return err
	})
	var hashes []MemberHash
	for _, m := range c.Members {
		if !m.Runs() {
			continue
		}
		c.Eventually(fmt.Sprintf("%s hashes revision %d", m, revision), func(ctx context.Context) error {
			// A linearizable read waits until the member has applied the write.
			if _, err := m.Client().Get(ctx, "hash-marker"); err != nil {
				return err
			}
			response, err := m.Client().HashKV(ctx, m.ClientURL, revision)
			if err == nil {
				hashes = append(hashes, MemberHash{m, revision, response.CompactRevision, response.Hash})
			}
			return err
		})
	}
	return hashes
}

// EqualHashes checks that all running members have the same content. It returns the revision at which they were
// compared.
func (c *Cluster) EqualHashes() MemberHash {
	c.t.Helper()
	hashes := c.Hashes()
	first := hashes[0]
	for _, other := range hashes[1:] {
		if other.Hash != first.Hash || other.CompactRevision != first.CompactRevision {
			c.Must(fmt.Errorf("HashKV at revision %d: %s has %x (compacted %d), %s has %x (compacted %d)", first.Revision,
				first.Member, first.Hash, first.CompactRevision, other.Member, other.Hash, other.CompactRevision))
		}
	}
	return first
}
