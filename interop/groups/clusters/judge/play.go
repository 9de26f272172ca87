package judge

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/interop/harness/cluster"
)

const (
	// grace is the time after the end of a play in which calls may still finish and events arrive.
	grace        = 12 * time.Second
	setUpTimeout = time.Minute
	// throttlePeriod is the period of a container's CPU limit.
	throttlePeriod = 100 * time.Millisecond
	user, password = "root", "secret"
	// This process is the disks, the network and the clients of all plays, so it must not wait for a member.
	ownNice, othersNice = "-20", "-10"
)

// play is a case on one program. Member 0 leads at its start.
type play struct {
	Case
	t       *testing.T
	workers map[string]*worker
	cluster *cluster.Cluster
	network *cluster.Network
	disks   []*disk
	actors  []*actor
	acts    []func()
	began   time.Time
	// patience ends `grace` after the play.
	patience context.Context
}

// prefer lets the session of a process run before other work, such as a build. Only root can do that. Without it a
// busy machine adds its delays to all plays, which hides small differences.
func prefer(pid int, nice string) {
	os.WriteFile(fmt.Sprintf("/proc/%d/autogroup", pid), []byte(nice), 0)
}

// setUp starts the cluster, stores the data and connects the clients.
func (p *play) setUp(kind cluster.Kind) {
	c := cluster.New(p.t, p.Flags, slices.Repeat([]cluster.Kind{kind}, p.Members)...)
	p.cluster = c
	switch p.Condition.Name {
	case "distance":
		c.Proxied().Delay = p.Condition.Delay.duration()
	case "cut", "all-cut":
		p.network = c.Proxied()
	}
	for n, m := range c.Members {
		m.HasSession = true
		p.disks = append(p.disks, &disk{})
		c.Must(p.disks[n].spawn(m, p.syncTime(n) > 0, false))
	}
	c.AwaitReady()
	c.MoveLeader(c.Members[0])
	for n, client := range p.Clients {
		p.actors = append(p.actors, &actor{Client: client, play: p, index: n, prefix: fmt.Sprintf("/%d/", n), tally: &tally{}})
		p.actors[n].store()
	}
	if p.Condition.Name == "slow-reads" {
		// A restart empties the member's own caches.
		slow := c.Members[p.Condition.Member]
		c.AwaitReady()
		c.Must(slow.Stop())
		c.Must(p.disks[p.Condition.Member].spawn(slow, p.Sync > 0, true))
		c.AwaitReady()
		c.MoveLeader(c.Members[0])
	}
	if p.HasLogin {
		p.enableAuthentication()
	}
	for _, a := range p.actors {
		p.acts = append(p.acts, a.prepare())
	}
	if p.IsCompacted {
		p.each(5, func(ctx context.Context, _ int) error {
			_, err := p.bystander().Put(ctx, "other", "")
			return err
		})
		c.Must(compact(p.t.Context(), p.bystander()))
	}
	c.AwaitReady()
}

func (p *play) enableAuthentication() {
	ctx, client := p.t.Context(), p.cluster.Members[0].Client()
	must := func(_ any, err error) { p.cluster.Must(err) }
	must(client.UserAdd(ctx, user, password))
	must(client.RoleAdd(ctx, "root"))
	must(client.UserGrantRole(ctx, user, "root"))
	must(client.AuthEnable(ctx))
	p.cluster.Login(user, password)
	p.cluster.Eventually("each member asks for a login", func(ctx context.Context) (err error) {
		for _, m := range p.cluster.Members {
			_, failure := m.Client().Authenticate(ctx, user, password)
			err = errors.Join(err, failure)
		}
		return err
	})
}

// each does the steps of a set-up, a few at a time.
func (p *play) each(count int, step func(context.Context, int) error) {
	const atATime = 8
	ctx, cancel := context.WithTimeout(p.t.Context(), setUpTimeout)
	defer cancel()
	failures := make([]error, atATime)
	together(atATime, func(first int) {
		for n := first; n < count && failures[first] == nil; n += atATime {
			failures[first] = step(ctx, n)
		}
	})
	p.cluster.Must(errors.Join(failures...))
}

// bystander returns a client of a member other than that of the condition, if there is one.
func (p *play) bystander() *clientv3.Client {
	if p.Condition.Member == 0 && p.Members > 1 {
		return p.cluster.Members[1].Client()
	}
	return p.cluster.Members[0].Client()
}

// insist repeats a call that is not judged until it succeeds or the play gives up.
func (p *play) insist(call func(context.Context) error) {
	for ; p.patience.Err() == nil; time.Sleep(retryPause) {
		ctx, cancel := context.WithTimeout(p.patience, 2*cluster.ElectionTimeout)
		err := call(ctx)
		if cancel(); err == nil {
			return
		}
	}
}

func (p *play) syncTime(member int) time.Duration {
	if p.Condition.Name == "slow-syncs" && member == p.Condition.Member {
		return p.Condition.Delay.duration()
	}
	return p.Sync.duration()
}

func (p *play) sleepUntil(at Millis) { time.Sleep(time.Until(p.began.Add(at.duration()))) }

// run plays the case from the given time on, and returns the figures of each client.
func (p *play) run(began time.Time) (figures []Figures) {
	patience, cancel := context.WithDeadline(p.t.Context(), began.Add(p.Length.duration()+grace))
	defer cancel()
	p.began, p.patience = began, patience
	for n, d := range p.disks {
		var read time.Duration
		if p.Condition.Name == "slow-reads" && n == p.Condition.Member {
			read = p.Condition.Delay.duration()
		}
		d.slow(p.syncTime(n), read)
	}
	go p.trouble()
	together(len(p.acts), func(n int) { p.acts[n]() })
	for _, a := range p.actors {
		figures = append(figures, a.tally.result())
	}
	for _, m := range p.cluster.Members {
		if !m.Runs() {
			p.t.Errorf("%s has ended", m)
		}
	}
	return figures
}

// trouble brings about the conditions that change during the play.
func (p *play) trouble() {
	is, members := p.Condition, p.cluster.Members
	m := members[is.Member]
	others := slices.Delete(slices.Clone(members), is.Member, is.Member+1)
	during := func(struck []*cluster.Member, strike, heal func(*cluster.Member)) {
		p.sleepUntil(is.Start)
		for _, each := range struck {
			strike(each)
		}
		p.sleepUntil(is.Start + is.Lasts)
		for _, each := range struck {
			heal(each)
		}
	}
	heal := func(*cluster.Member) { p.network.Heal() }
	switch is.Name {
	case "pause":
		during([]*cluster.Member{m}, (*cluster.Member).Pause, (*cluster.Member).Resume)
	case "others-pause":
		during(others, (*cluster.Member).Pause, (*cluster.Member).Resume)
	case "cut":
		during([]*cluster.Member{m}, p.network.Isolate, heal)
	case "all-cut":
		during(members, p.network.Isolate, heal)
	case "throttle":
		for p.patience.Err() == nil {
			m.Pause()
			time.Sleep(is.Delay.duration())
			m.Resume()
			time.Sleep(throttlePeriod - is.Delay.duration())
		}
	}
}
