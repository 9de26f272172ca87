package moves

import (
	"context"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/interop/harness/cluster"
)

// origin is the kind of members that a way begins with.
type origin int

const (
	allEtcd origin = iota
	// halfway: two members are converted, and one is still etcd.
	halfway
	allQuorate
)

type way struct {
	// name is part of the tests' names, and `row` the first cell of a row in the manual.
	name, row string
	from      origin
	// run returns a word of the manual's table. Afterwards all members run, whatever the result is.
	run func(c *trial, to cluster.Kind) string
}

// table returns the first head of the manual's table that has this way.
func (w way) table() string {
	if w.from == allEtcd {
		return "from etcd"
	}
	return "back to etcd"
}

var ways = []way{
	{"in-convert-all", "convert, all members stopped", allEtcd, (*trial).convertAll},
	{"in-convert-each", "convert, member by member", allEtcd, (*trial).convertEach},
	{"in-replace", "replace, member by member", allEtcd, (*trial).replaceEach},
	{"in-snapshot", "restore a snapshot", allEtcd, func(c *trial, to cluster.Kind) string { return c.restore(to, to) }},
	{"in-their-restore", "restore a snapshot", allEtcd, func(c *trial, to cluster.Kind) string { return c.restore(c.release.kind, to) }},
	{"halfway-convert", "convert, while one member is still etcd", halfway, (*trial).convertEach},
	{"halfway-replace", "replace, while one member is still etcd", halfway, (*trial).replaceEach},
	{"back-convert-all", "convert, all members stopped", allQuorate, (*trial).convertAll},
	{"back-convert-each", "convert, member by member", allQuorate, (*trial).convertEach},
	{"back-replace", "replace, member by member", allQuorate, (*trial).replaceEach},
	{"back-snapshot", "restore a snapshot", allQuorate, func(c *trial, to cluster.Kind) string { return c.restore(to, to) }},
}

func (c *trial) convertAll(to cluster.Kind) string {
	var target []string
	if to != cluster.Quorate {
		target = []string{"--target-version", c.release.version}
	}
	c.Stop()
	for _, m := range c.Members {
		c.same(c.convert(m, to, target...), works)
	}
	c.Start()
	return works
}

// each changes the members that are not of this kind yet, until a change does not work.
func (c *trial) each(to cluster.Kind, change func(number int, m *cluster.Member) string) string {
	for number, m := range c.Members {
		if m.Kind == to {
			continue
		}
		if result := change(number, m); result != works {
			return result
		}
		// Both kinds lead a mixed cluster.
		c.lead(m)
		c.progress()
		c.EqualHashes()
	}
	return works
}

func (c *trial) convertEach(to cluster.Kind) string {
	return c.each(to, func(number int, m *cluster.Member) string {
		result := c.convertOne(m, to, number == 1 && to == cluster.Quorate)
		if result == refused && to == cluster.Quorate {
			c.same(c.convertOne(m, to, true), refused)
		}
		return result
	})
}

// convertOne converts a member while the others serve: with quorateutl, or by a start with --convert.
func (c *trial) convertOne(m *cluster.Member, to cluster.Kind, byFlag bool) string {
	from, result := m.Kind, works
	c.Must(m.Stop())
	c.progress()
	if byFlag {
		before, plain := c.files(m), m.Flags
		c.Become(m, to)
		m.Flags = append(slices.Clone(plain), "--convert")
		started := c.starts(m)
		m.Flags = plain
		if started {
			return works
		}
		c.unchanged(m, before)
		c.Become(m, from)
		result = refused
	} else if result = c.convert(m, to); result == works {
		if c.starts(m) {
			return works
		}
		c.same(c.convert(m, from), works)
		result = fails
	}
	c.start(m)
	return result
}

// convert converts a stopped member.
func (c *trial) convert(m *cluster.Member, to cluster.Kind, more ...string) string {
	words := append([]string{"convert", "--data-dir", m.DataDir}, more...)
	if to != cluster.Quorate {
		words = append(words, "--to", "etcd")
	}
	before := c.files(m)
	if _, err := c.Tool(cluster.Quorate, words...); err != nil {
		c.reason = err.Error()
		c.unchanged(m, before)
		return refused
	}
	c.Become(m, to)
	return works
}

func (c *trial) removeOriginals() {
	for _, m := range c.Members {
		c.Must(os.RemoveAll(filepath.Join(m.DataDir, "member.etcd")))
	}
}

func (c *trial) replaceEach(to cluster.Kind) string {
	c.ids = ""
	return c.each(to, func(_ int, m *cluster.Member) string {
		from := m.Kind
		c.Must(m.Stop())
		c.Renew(m)
		c.Become(m, to)
		if c.starts(m) {
			return works
		}
		c.Renew(m)
		c.Become(m, from)
		c.start(m)
		return fails
	})
}

// restore saves a snapshot under load. Later writes are lost, as the manual says.
func (c *trial) restore(tool, to cluster.Kind) string {
	saved := c.ledger.list()
	file := c.Save(c.Members[0])
	c.endLoad()
	c.Stop()
	c.ledger, c.ids = &ledger{keys: saved}, ""
	c.isRaised = c.isRaised || to == cluster.Quorate
	c.Restore(file, tool)
	for _, m := range c.Members {
		c.Become(m, to)
	}
	c.Start()
	c.startLoad()
	return works
}

// downgrade lowers the cluster's version to that of the release.
func (c *trial) downgrade() {
	c.do("enabling the downgrade", func(ctx context.Context, client *clientv3.Client) error {
		return errorOf(client.Downgrade(ctx, clientv3.DowngradeEnable, c.release.version))
	})
	c.awaitVersion(c.release.version)
}

func (c *trial) awaitVersion(version string) {
	for _, m := range c.Members {
		c.Eventually(fmt.Sprintf("%s has the cluster version %s", m, version), func(ctx context.Context) error {
			var versions struct{ Etcdcluster string }
			if err := json.Unmarshal([]byte(c.request(m, http.MethodGet, "/version")), &versions); err != nil || versions.Etcdcluster == version+".0" {
				return err
			}
			return fmt.Errorf("it has %s", versions.Etcdcluster)
		})
	}
}

func (c *trial) request(m *cluster.Member, method, path string) string {
	request, err := http.NewRequestWithContext(c.t.Context(), method, m.ClientURL+path, nil)
	c.Must(err)
	response, err := m.HTTP().Do(request)
	c.Must(err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	c.Must(err)
	return string(body)
}

// files lists the names and checksums in a data directory.
func (c *trial) files(m *cluster.Member) string {
	var list strings.Builder
	c.Must(filepath.WalkDir(m.DataDir, func(path string, entry fs.DirEntry, err error) error {
		sum := crc32.NewIEEE()
		if err == nil && !entry.IsDir() {
			var file *os.File
			if file, err = os.Open(path); err == nil {
				defer file.Close()
				_, err = io.Copy(sum, file)
			}
		}
		fmt.Fprintf(&list, "%s %x\n", path, sum.Sum32())
		return err
	}))
	return list.String()
}

func (c *trial) unchanged(m *cluster.Member, before string) {
	if after := c.files(m); after != before {
		c.t.Fatalf("%s was refused, but its files have changed\n%s\nbefore:\n%safter:\n%s", m, c.reason, before, after)
	}
}
