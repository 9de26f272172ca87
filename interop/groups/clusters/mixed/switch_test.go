package mixed

import (
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"quorate/interop/harness/cluster"
)

// Three members change from http to https under load, one after the other, as docs/security.md says: between members at once,
// and for clients to both at the same address. No request may need more than one retry.
// It does not run beside the group's other clusters, because its requests have deadlines.
func TestSwitchToHTTPS(t *testing.T) {
	files, settings := cluster.Files(t)
	c := cluster.New(t, files, cluster.Quorate, cluster.Quorate, cluster.Quorate)
	secure := func(url string) string { return strings.Replace(url, "http:", "https:", 1) }
	for _, m := range c.Members {
		m.Flags = append(slices.Clone(m.Flags), "--listen-peer-urls", m.PeerURL+","+secure(m.PeerURL),
			"--listen-client-urls", m.ClientURL+","+secure(m.ClientURL))
	}
	c.Start()
	step := &steps{t: t, c: c}
	gauge := cluster.NewGauge(c.Members)
	load := cluster.StartLoad(gauge, cluster.LoadOptions{Counters: migrateCounters, Others: migrateOthers, Think: migrateThink})
	time.Sleep(migrateRest)
	for number, m := range c.Members {
		ctx, cancel := step.context()
		id, err := m.ID(ctx)
		c.Must(err)
		other := c.Members[(number+1)%len(c.Members)]
		_, err = other.Client().MemberUpdate(ctx, id, []string{secure(m.PeerURL)})
		step.must(err, "changing the URL of %s", m)
		cancel()
		c.Must(m.Stop())
		m.Flags = append(slices.Clone(m.Flags), "--listen-peer-urls", secure(m.PeerURL), "--initial-advertise-peer-urls", secure(m.PeerURL),
			"--listen-client-urls", m.ClientURL+","+secure(m.ClientURL), "--advertise-client-urls", secure(m.ClientURL))
		c.Must(m.Spawn())
		c.Must(m.AwaitReady())
		time.Sleep(migrateRest)
	}
	load.Finish(t)
	for _, m := range c.Members {
		client, err := clientv3.New(clientv3.Config{Endpoints: []string{secure(m.ClientURL)}, TLS: settings, Logger: zap.NewNop()})
		c.Must(err)
		ctx, cancel := step.context()
		_, err = client.Put(ctx, "secure", m.Name)
		step.must(err, "put through %s by https", m)
		list, err := client.MemberList(ctx)
		step.must(err, "list of members through %s by https", m)
		for _, listed := range list.Members {
			if !strings.HasPrefix(listed.PeerURLs[0], "https:") || !strings.HasPrefix(listed.ClientURLs[0], "https:") {
				t.Errorf("%s lists %v", m, listed)
			}
		}
		cancel()
		c.Must(client.Close())
	}
	c.EqualHashes()
}
