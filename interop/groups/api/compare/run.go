package compare

import (
	"fmt"
	"reflect"
	"strings"
	"sync"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// lastShown is the number of earlier requests that are printed with a difference.
const lastShown = 15

// methodOf returns the method that takes a message, if there is exactly one.
func methodOf(message proto.Message) (string, bool) {
	method, ok := methods[reflect.TypeOf(message)]
	return method, ok
}

// Verdict is the comparison of two responses.
type Verdict struct {
	Theirs, Ours Response
	// Differs is true for an unknown difference.
	Differs bool
}

// askBoth sends a request to both servers at the same time, and counts the responses.
func askBoth(pair Pair, r *Request, tally *Tally) Verdict {
	if len(r.Batch) > 0 {
		return askBatch(pair, r.Batch, tally)
	}
	theirs := make(chan Response, 1)
	go func() { theirs <- pair[0].Ask(r) }()
	ours := pair[1].Ask(r)
	v := Verdict{Theirs: <-theirs, Ours: ours}
	switch {
	case v.Theirs.String() == v.Ours.String():
		tally.count(r, &v.Theirs)
	default:
		id, ok := known(r, &v.Theirs, &v.Ours)
		if ok {
			tally.Known[id]++
			tally.count(r, &v.Theirs)
		}
		v.Differs = !ok
	}
	return v
}

// askBatch sends all requests of a batch to both servers at the same time. It returns the verdict of the first
// difference, or the last verdict.
func askBatch(pair Pair, batch []Request, tally *Tally) Verdict {
	verdicts, tallies := make([]Verdict, len(batch)), make([]*Tally, len(batch))
	var group sync.WaitGroup
	for number := range batch {
		tallies[number] = newTally()
		group.Go(func() { verdicts[number] = askBoth(pair, &batch[number], tallies[number]) })
	}
	group.Wait()
	for number, v := range verdicts {
		tally.merge(tallies[number])
		if v.Differs {
			v.Theirs.Lines = append([]string{batch[number].String()}, v.Theirs.Lines...)
			return v
		}
	}
	return verdicts[len(verdicts)-1]
}

// explain returns the text for a difference.
func explain(asked []Request, v Verdict) string {
	var text strings.Builder
	for number := max(0, len(asked)-lastShown); number < len(asked); number++ {
		fmt.Fprintf(&text, "%6d %s\n", number, asked[number].String())
	}
	fmt.Fprintf(&text, "etcd     %s\nquorate  %s", v.Theirs.String(), v.Ours.String())
	return text.String()
}

// compareList sends all requests of a list to both servers, and reports every difference.
func compareList(t *testing.T, pair Pair, list []Request, tally *Tally) {
	t.Helper()
	for number := range list {
		v := askBoth(pair, &list[number], tally)
		if v.Differs {
			t.Errorf("request %d\n%s\netcd     %s\nquorate  %s", number, list[number].String(), v.Theirs.String(), v.Ours.String())
		}
		if silent(&v.Theirs) || silent(&v.Ours) {
			t.Fatalf("request %d was not served\n%s", number, list[number].String())
		}
	}
}

// silent is true if a server gave no response at all. After that, further requests would be useless.
func silent(response *Response) bool {
	return response.Took >= patience || (response.Code == codes.Unavailable && strings.Contains(response.Text, "connection error"))
}
