package compare

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"

	"google.golang.org/grpc/codes"

	"quorate/interop/harness/cluster"
)

// momentCalls is the number of requests in a moment, even in the short form: together they take no longer than one. At
// least reachedMin of them must get the expected response.
const momentCalls = 120

// served counts successful calls among the names of errors.
const served = "answered"

// moment is a temporary state of a cluster: its leader has died and has no successor yet, or a connection has just
// failed. The test brings a cluster of each kind into this state at the same time, and makes the requests at once.
type moment struct {
	name  string
	start func(t *testing.T, name string, kind cluster.Kind) *stage
	// provoke creates the state and makes the requests.
	provoke func(s *stage)
	// expected has the possible responses for each group of callers, as names of rows. Most callers must get the first
	// one. In etcd, some callers also get the others, because they came slightly too early or too late. Their number is
	// random on both servers, so it is not compared. quorate may give no other, unless etcd has given it in the same run.
	expected map[string][]string
}

// stage is a cluster that is brought into a moment.
type stage struct {
	*cluster.Cluster
	network *cluster.Network
	target  *Target

	calls sync.WaitGroup
	mutex sync.Mutex
	// outcomes counts the responses of each group of callers, and asked their requests by method.
	outcomes map[string]map[string]int
	asked    map[string]int
}

func newStage(c *cluster.Cluster, name string) *stage {
	return &stage{Cluster: c, target: newTarget(name), outcomes: map[string]map[string]int{}, asked: map[string]int{}}
}

// led starts a cluster of three members whose first one leads. The connections between them can be broken.
func led(flags ...string) func(*testing.T, string, cluster.Kind) *stage {
	return func(t *testing.T, name string, kind cluster.Kind) *stage {
		all := append([]string{"--unsafe-no-fsync"}, flags...)
		// The fast failover responds to the calls for which these moments compare the errors.
		if kind == cluster.Quorate {
			all = append(all, "--fast-failover=false")
		}
		c := cluster.New(t, all, kind, kind, kind)
		s := newStage(c, name)
		s.network = c.Proxied()
		c.Start()
		c.MoveLeader(c.Members[0])
		s.target = clusterTarget(t, name, c)
		return s
	}
}

// ask makes `count` requests at the same time, and does not wait for the responses.
func (s *stage) ask(group string, count int, request func(number int) Request) {
	for number := range count {
		r := request(number)
		s.calls.Go(func() { s.note(group, r.Method, s.target.Ask(&r)) })
	}
}

func (s *stage) note(group, method string, response Response) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	if s.outcomes[group] == nil {
		s.outcomes[group] = map[string]int{}
	}
	s.outcomes[group][nameOf(response)]++
	s.asked[method]++
}

// nameOf returns the name of the row that matches a response's error.
func nameOf(response Response) string {
	if response.Code == codes.OK {
		return served
	}
	for _, row := range rows {
		if row.code == response.Code && row.text == response.Text {
			return row.name
		}
	}
	return fmt.Sprintf("%s: %q", response.Code, response.Text)
}

// attemptsMax is how often a moment may be created until enough requests meet it. A busy machine sometimes misses it
// because of long pauses. That is no fault of the servers.
const attemptsMax = 5

// run repeats the moment on both clusters until enough requests meet it.
func (m moment) run(t *testing.T, tally *Tally) {
	for attempt := 1; ; attempt++ {
		missed := ""
		t.Run(fmt.Sprint("attempt", attempt), func(t *testing.T) { missed = m.attempt(t, tally) })
		if missed == "" || t.Failed() {
			return
		}
		if attempt == attemptsMax {
			t.Fatalf("no success in %d attempts; the last one: %s", attempt, missed)
		}
	}
}

// attempt creates the moment once and checks the responses. If too few requests have met the moment, it returns the
// reason and counts nothing.
func (m moment) attempt(t *testing.T, tally *Tally) (missed string) {
	stages := [2]*stage{m.start(t, "etcd", cluster.Etcd37), m.start(t, "quorate", cluster.Quorate)}
	var both sync.WaitGroup
	for _, s := range stages {
		both.Go(func() {
			m.provoke(s)
			s.calls.Wait()
		})
	}
	both.Wait()
	for group, outcomes := range stages[0].outcomes {
		t.Logf("%s gets %v from etcd, %v from quorate", group, outcomes, stages[1].outcomes[group])
	}
	for group, expected := range m.expected {
		for _, s := range stages {
			if outcomes := s.outcomes[group]; outcomes[expected[0]] < reachedMin {
				missed = fmt.Sprintf("%s gives %s: %v; expected at least %d times %s", s.target.Name, group, outcomes, reachedMin, expected[0])
			}
		}
		// An attempt in which a single caller comes late does not count either.
		if late := stages[1].outcomes[group][served]; late > 0 && stages[0].outcomes[group][served] == 0 && !slices.Contains(expected, served) {
			missed = fmt.Sprintf("quorate responds with %s %d times; expected %v", group, late, expected)
		}
	}
	for group, expected := range m.expected {
		for name, count := range stages[1].outcomes[group] {
			// A caller that has missed the moment may succeed. An error must be one that etcd gives, too.
			isLate := missed != "" && name == served
			if !isLate && stages[0].outcomes[group][name] == 0 && !slices.Contains(expected, name) {
				t.Errorf("quorate gives %s %d times %s, expected %v", group, count, name, expected)
			}
		}
	}
	if missed != "" {
		t.Logf("missed: %s", missed)
		return missed
	}
	// An error counts as often as it came from the server that gave it less often.
	for group, outcomes := range stages[0].outcomes {
		for name := range outcomes {
			if name != served {
				tally.Rows[name] += min(outcomes[name], stages[1].outcomes[group][name])
			}
		}
	}
	for method := range maps.Keys(stages[0].asked) {
		count := min(stages[0].asked[method], stages[1].asked[method])
		tally.Methods[method] += count
		tally.Requests += count
	}
	return ""
}
