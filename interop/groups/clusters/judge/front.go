package judge

import (
	"bytes"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"quorate/interop/harness/cluster"
	"quorate/interop/harness/ports"
)

const (
	probePeriod = time.Second
	// probesFailed is the number of failed probes in a row that take a member out of the Service.
	probesFailed = 2
	http2Preface = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
	frameHead    = 9
	headersFrame = 1
)

// counted is a connection to a member that counts the requests on it, also those that a library repeats by itself.
type counted struct {
	net.Conn
	tally            *tally
	isBegun, isHTTP2 bool
	head             []byte
	skip             int
}

func (c *counted) Write(data []byte) (int, error) {
	requests := 0
	if !c.isBegun {
		// A client can also spin on connections.
		requests++
		c.isBegun, c.isHTTP2, c.skip = true, bytes.HasPrefix(data, []byte("PRI")), len(http2Preface)
	}
	if !c.isHTTP2 && bytes.HasPrefix(data, []byte("POST ")) {
		requests++
	}
	for rest := data; c.isHTTP2 && len(rest) > 0; {
		skipped := min(c.skip, len(rest))
		taken := min(frameHead-len(c.head), len(rest)-skipped)
		c.head, c.skip, rest = append(c.head, rest[skipped:skipped+taken]...), c.skip-skipped, rest[skipped+taken:]
		if len(c.head) == frameHead {
			if c.head[3] == headersFrame {
				requests++
			}
			c.skip, c.head = int(c.head[0])<<16|int(c.head[1])<<8|int(c.head[2]), c.head[:0]
		}
	}
	c.tally.change(func(f *Figures) { f.Requests += requests })
	return c.Conn.Write(data)
}

func address(url string) string { return strings.TrimPrefix(url, "http://") }

// relay returns a URL whose connections go to the member that `choose` returns, and stay there. For nil it closes them.
// It counts the requests, unless the tally is nil.
func (p *play) relay(counts *tally, choose func() *cluster.Member) string {
	url := ports.FreeURL(p.t)
	listener, err := net.Listen("tcp", address(url))
	p.cluster.Must(err)
	p.t.Cleanup(func() { listener.Close() })
	pass := func(near net.Conn) {
		defer near.Close()
		m := choose()
		if m == nil {
			return
		}
		far, err := net.Dial("tcp", address(m.ClientURL))
		if err != nil {
			return
		}
		if counts != nil {
			far = &counted{Conn: far, tally: counts}
		}
		go func() {
			io.Copy(far, near)
			far.Close()
		}()
		io.Copy(near, far)
	}
	go func() {
		for near, err := listener.Accept(); err == nil; near, err = listener.Accept() {
			go pass(near)
		}
	}()
	return url
}

// service probes /readyz as a kubelet does. Its result chooses the first ready member from `first` on.
func (p *play) service(first int) func() *cluster.Member {
	members := p.cluster.Members
	failures := make([]atomic.Int64, len(members))
	for n, m := range members {
		prober := m.HTTP()
		prober.Timeout = probePeriod
		go func() {
			for ticks := time.Tick(probePeriod); p.t.Context().Err() == nil; <-ticks {
				failed := failures[n].Load() + 1
				if response, err := prober.Get(m.ClientURL + "/readyz"); err == nil {
					if response.Body.Close(); response.StatusCode == http.StatusOK {
						failed = 0
					}
				}
				failures[n].Store(failed)
			}
		}()
	}
	return func() *cluster.Member {
		for step := range members {
			if n := (first + step) % len(members); failures[n].Load() < probesFailed {
				return members[n]
			}
		}
		return nil
	}
}

// endpoints returns the URLs that a client knows. A client in another process is counted by a relay.
func (p *play) endpoints(c *actor) (urls []string) {
	counts := c.tally
	if c.Library == "go" {
		counts = nil
	}
	if c.Route == "service" {
		return []string{p.relay(counts, p.service(c.Member))}
	}
	for n, m := range p.cluster.Members {
		switch {
		case c.Route == "member" && n != c.Member:
		case counts == nil:
			urls = append(urls, m.ClientURL)
		default:
			urls = append(urls, p.relay(counts, func() *cluster.Member { return m }))
		}
	}
	return urls
}
