// Package moves tests the ways from etcd to quorate and back, with each release of etcd. The table in
// docs/migration.md is the list of expected results.
package moves

import (
	"os"
	"slices"
	"strings"
	"testing"

	"quorate/interop/harness/cluster"
)

const manual = "../../../../docs/migration.md"

type release struct {
	// name is part of the tests' names, and `version` the head of a column in the manual.
	name, version string
	kind          cluster.Kind
}

var releases = []release{
	{"3.4", "3.4", cluster.Etcd34},
	{"3.5.16", "3.5", cluster.Etcd3516},
	{"3.5", "3.5", cluster.Etcd35},
	{"3.6", "3.6", cluster.Etcd36},
	{"3.7", "3.7", cluster.Etcd37},
}

// The words in the manual's table.
const (
	works      = "yes"
	downgraded = "after a downgrade"
	// refused: the command fails, and all files are as before.
	refused = "refused"
	// fails: the new program does not start, and the old one takes its place again.
	fails = "no"
)

// promised returns the result that the manual has for a way and a release.
func promised(t *testing.T, w way, r release) string {
	t.Helper()
	text, err := os.ReadFile(manual)
	if err != nil {
		t.Fatal(err)
	}
	column := -1
	for line := range strings.Lines(string(text)) {
		cells := strings.Split(strings.Trim(line, "| \n"), " | ")
		if cells[0] == w.table() {
			column = slices.Index(cells, r.version)
		} else if !strings.HasPrefix(line, "|") {
			column = -1
		} else if column > 0 && strings.HasPrefix(cells[0], "["+w.row+"]") {
			if !slices.Contains([]string{works, downgraded, refused, fails}, cells[column]) {
				t.Fatalf("%s: unknown result %q", manual, cells[column])
			}
			return cells[column]
		}
	}
	t.Fatalf("%s has no row %q with a column %s in the table %q", manual, w.row, r.version, w.table())
	return ""
}

// A cell is named TestMatrix/RELEASE/HISTORY/WAY. Each history is made once, and each cell gets a copy of it.
func TestMatrix(t *testing.T) {
	for _, r := range releases {
		t.Run(r.name, func(t *testing.T) {
			t.Parallel()
			for _, h := range histories() {
				t.Run(h.name, func(t *testing.T) {
					ofEtcd := h.make(t, r)
					var ofQuorate *trial
					for _, w := range ways {
						if w.from == halfway && promised(t, ways[1], r) != works {
							continue
						}
						t.Run(w.name, func(cell *testing.T) {
							origin := ofEtcd
							if w.from == allQuorate {
								if ofQuorate == nil {
									ofQuorate = ofEtcd.converted(cell, t)
								}
								origin = ofQuorate
							}
							origin.copy(cell).try(w, promised(cell, w, r))
						})
					}
				})
			}
		})
	}
}

// try goes one way under load, and checks the cluster afterwards.
func (c *trial) try(w way, promise string) {
	c.Start()
	c.startLoad()
	if w.from == halfway {
		c.same(c.convertOne(c.Members[0], cluster.Quorate, false), works)
		c.same(c.convertOne(c.Members[1], cluster.Quorate, false), works)
		c.MoveLeader(c.Members[0])
		c.progress()
	}
	if promise == downgraded {
		c.downgrade()
		promise = works
	}
	to := c.release.kind
	if w.from == allEtcd {
		to = cluster.Quorate
	}
	c.same(w.run(c, to), promise)
	c.check()
}

func (c *trial) same(result, promise string) {
	c.t.Helper()
	if result != promise {
		c.t.Fatalf("the result is %q, but %s has %q\n%s", result, manual, promise, c.reason)
	}
}

// converted returns a stopped cluster of quorate that has run on a copy of the data. It lasts as long as `owner`.
func (c *trial) converted(t, owner *testing.T) *trial {
	made := c.copy(t)
	for _, m := range made.Members {
		made.same(made.convert(m, cluster.Quorate), works)
	}
	made.Start()
	made.awaitVersion("3.7")
	made.Stop()
	made.removeOriginals()
	return made.copy(owner)
}
