package judge

import (
	"slices"
	"sync"
	"time"
)

// Figures is `Figures` of ../judge_verdict.py, which explains the fields.
type Figures struct {
	Calls    int     `json:"calls"`
	Failed   int     `json:"failed"`
	Error    string  `json:"error"`
	Lost     string  `json:"lost"`
	Attempts int     `json:"attempts"`
	Requests int     `json:"requests"`
	Timed    int     `json:"timed"`
	Median   float64 `json:"median"`
	Mean     float64 `json:"mean"`
	Longest  float64 `json:"longest"`
}

// tally collects what one client experiences on one program.
type tally struct {
	mutex   sync.Mutex
	figures Figures
	waits   []time.Duration
}

func (t *tally) change(how func(*Figures)) {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	how(&t.figures)
}

// called notes a call, with the error of its first attempt.
func (t *tally) called(attempts int, first error) {
	t.change(func(f *Figures) {
		f.Calls++
		f.Attempts += attempts
		if first != nil {
			if f.Failed++; f.Error == "" {
				f.Error = first.Error()
			}
		}
	})
}

func (t *tally) waited(wait time.Duration) {
	t.change(func(*Figures) { t.waits = append(t.waits, wait) })
}

// lose keeps the first reason.
func (t *tally) lose(why string) {
	t.change(func(f *Figures) {
		if f.Lost == "" {
			f.Lost = why
		}
	})
}

func (t *tally) result() Figures {
	t.mutex.Lock()
	defer t.mutex.Unlock()
	f := t.figures
	if f.Timed = len(t.waits); f.Timed > 0 {
		slices.Sort(t.waits)
		usual := t.waits[:f.Timed-f.Timed/10]
		for _, wait := range usual {
			f.Mean += 1000 * wait.Seconds() / float64(len(usual))
		}
		f.Median = 1000 * t.waits[(f.Timed-1)/2].Seconds()
		f.Longest = 1000 * t.waits[f.Timed-1].Seconds()
	}
	return f
}
