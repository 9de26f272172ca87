// Package judge plays one drawn case on several programs at the same time, and notes what each client experiences.
// ../judge_cases.py draws the case, and ../judge_verdict.py compares the figures.
package judge

import "time"

// Millis is a duration in JSON.
type Millis float64

func (m Millis) duration() time.Duration {
	return time.Duration(float64(m) * float64(time.Millisecond))
}

// Case is `Case` of ../judge_cases.py, which explains the fields of these types.
type Case struct {
	Seed        uint64
	Members     int
	Flags       []string
	Length      Millis
	Sync        Millis
	HasLogin    bool `json:"has_login"`
	IsCompacted bool `json:"is_compacted"`
	Condition   Condition
	Clients     []Client
}

// Condition is the trouble of the cluster.
type Condition struct {
	Name                string
	Member              int
	Delay, Start, Lasts Millis
}

// Client is one program, with all its connections.
type Client struct {
	Library, Route, Pace, Verb       string
	Member, Connections, Count, Size int
	Rows, Behind                     int
	Period, Timeout                  Millis
}
