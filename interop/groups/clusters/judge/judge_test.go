package judge

import (
	"encoding/json"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"quorate/interop/harness/cluster"
)

var programs = map[string]cluster.Kind{"etcd": cluster.Etcd37, "previous": cluster.Previous, "this": cluster.Quorate}

// TestCase plays case.json of the folder $QUORATE_CASE, and writes figures.json and the members' logs there. It fails
// only if a play could not be set up, or if a process has ended.
func TestCase(t *testing.T) {
	folder := cluster.Program(t, "QUORATE_CASE")
	var order struct {
		Case Case
		// Workers has the command for each library other than Go's.
		Workers map[string][]string
	}
	text, err := os.ReadFile(filepath.Join(folder, "case.json"))
	if err == nil {
		err = json.Unmarshal(text, &order)
	}
	if err != nil {
		t.Fatal(err)
	}
	prefer(os.Getpid(), ownNice)
	workers := map[string]*worker{}
	for name, command := range order.Workers {
		workers[name] = startWorker(t, command)
	}

	// The plays begin together, so that they share the machine's noise. None cleans up while another still runs.
	var setUp, played, running sync.WaitGroup
	setUp.Add(len(programs))
	played.Add(len(programs))
	start := sync.OnceValue(func() time.Time {
		setUp.Wait()
		// The members finish what the set-up has left to do.
		time.Sleep(500 * time.Millisecond)
		return time.Now()
	})
	var mutex sync.Mutex
	figures := map[string][]Figures{}
	for name, kind := range programs {
		running.Go(func() {
			t.Run(name, func(t *testing.T) {
				p := &play{Case: order.Case, t: t, workers: workers}
				defer played.Wait()
				defer played.Done()
				func() {
					defer setUp.Done()
					p.setUp(kind)
				}()
				result := p.run(start())
				for _, m := range p.cluster.Members {
					p.cluster.Must(os.WriteFile(filepath.Join(folder, name+"-"+m.Name+".log"), []byte(m.Log()), 0o644))
				}
				mutex.Lock()
				defer mutex.Unlock()
				figures[name] = result
			})
		})
	}
	running.Wait()
	if text, err = json.Marshal(figures); err == nil {
		err = os.WriteFile(filepath.Join(folder, "figures.json"), text, 0o644)
	}
	if err != nil {
		t.Fatal(err)
	}
}
