package cluster

import (
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"quorate/interop/harness/ports"
)

// Network is a set of proxies between the members. Each member advertises the address of a proxy, and listens on
// another one. A broken link delivers no byte in its direction, like a network that drops every packet, but it closes
// no connection. After the repair, waiting bytes are delivered if both ends are still connected.
//
// Links can be broken for each direction. What A sends to B travels on connections that A has opened, and in the
// responses on connections that B has opened. To find out which member has opened a connection, the proxy looks for the
// process that owns the socket.
type Network struct {
	// Delay is the time that bytes need in each direction. Set it before the members start.
	Delay time.Duration

	cluster *Cluster
	mutex   sync.Mutex
	healed  *sync.Cond
	cut     map[link]bool
	// pairs are the open connections, each with a socket on either side of the proxy.
	pairs  map[*pair]bool
	closed bool
}

type pair struct {
	path           link
	dialer, target *net.TCPConn
}

type link struct{ from, to *Member }

// Proxied puts a Network between the members. Call it before they start.
func (c *Cluster) Proxied() *Network {
	c.t.Helper()
	n := &Network{cluster: c, cut: map[link]bool{}, pairs: map[*pair]bool{}}
	n.healed = sync.NewCond(&n.mutex)
	for _, m := range c.Members {
		listener, err := net.Listen("tcp", strings.TrimPrefix(m.PeerURL, "http://"))
		if err != nil {
			c.t.Fatal(err)
		}
		m.ListenPeerURL = ports.FreeURL(c.t)
		c.t.Cleanup(func() { listener.Close() })
		go n.accept(listener, m)
	}
	c.t.Cleanup(func() {
		n.mutex.Lock()
		defer n.mutex.Unlock()
		n.closed = true
		n.healed.Broadcast()
	})
	return n
}

// Cut blocks all bytes from one member to another. The other direction still works.
func (n *Network) Cut(from, to *Member) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	n.cut[link{from, to}] = true
}

// Isolate breaks all links of a member in both directions.
func (n *Network) Isolate(m *Member) {
	for _, other := range n.cluster.Members {
		if other != m {
			n.Cut(m, other)
			n.Cut(other, m)
		}
	}
}

// Heal restores all links.
func (n *Network) Heal() {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	clear(n.cut)
	n.healed.Broadcast()
}

// Break closes all connections between two members, and drops the bytes in flight. The members can connect again at
// once.
func (n *Network) Break(one, other *Member) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	for pair := range n.pairs {
		if pair.path == (link{one, other}) || pair.path == (link{other, one}) {
			pair.dialer.Close()
			pair.target.Close()
		}
	}
}

// awaitOpen waits until the link works. It returns false once the network is closed.
func (n *Network) awaitOpen(path link) bool {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	for n.cut[path] && !n.closed {
		n.healed.Wait()
	}
	return !n.closed
}

func (n *Network) accept(listener net.Listener, to *Member) {
	for {
		connection, err := listener.Accept()
		if err != nil {
			return
		}
		go n.serve(connection.(*net.TCPConn), to)
	}
}

func (n *Network) serve(dialer *net.TCPConn, to *Member) {
	defer dialer.Close()
	from, err := n.owner(dialer)
	if err != nil {
		return // the dialer has gone already
	}
	if !n.awaitOpen(link{from, to}) {
		return
	}
	target, err := net.DialTimeout("tcp", strings.TrimPrefix(to.ListenPeerURL, "http://"), time.Second)
	if err != nil {
		return
	}
	defer target.Close()
	both := &pair{link{from, to}, dialer, target.(*net.TCPConn)}
	n.keep(both, true)
	defer n.keep(both, false)
	var pumps sync.WaitGroup
	pumps.Go(func() { n.pump(both.dialer, both.target, link{from, to}) })
	pumps.Go(func() { n.pump(both.target, both.dialer, link{to, from}) })
	pumps.Wait()
}

// keep records that a connection was opened or closed.
func (n *Network) keep(both *pair, stands bool) {
	n.mutex.Lock()
	defer n.mutex.Unlock()
	if stands {
		n.pairs[both] = true
	} else {
		delete(n.pairs, both)
	}
}

// pump copies bytes in one direction, until the source closes the connection.
func (n *Network) pump(source, sink *net.TCPConn, path link) {
	var arriving io.ReadCloser = source
	if n.Delay > 0 {
		arriving = delayed(source, n.Delay)
		defer arriving.Close()
	}
	buffer := make([]byte, 32<<10)
	for {
		count, err := arriving.Read(buffer)
		if !n.awaitOpen(path) {
			return
		}
		if count > 0 {
			if _, err := sink.Write(buffer[:count]); err != nil {
				// The sink no longer reads, so the source is closed too.
				source.CloseRead()
				return
			}
		}
		if err != nil {
			if err == io.EOF {
				sink.CloseWrite()
			} else {
				sink.Close()
			}
			return
		}
	}
}

// delayed passes bytes on later. It reads ahead, so that the delays of several pieces do not add up.
func delayed(source io.Reader, by time.Duration) io.ReadCloser {
	type piece struct {
		bytes []byte
		err   error
		due   time.Time
	}
	inFlight := make(chan piece, 1024)
	go func() {
		defer close(inFlight)
		buffer := make([]byte, 32<<10)
		for err := error(nil); err == nil; {
			var count int
			count, err = source.Read(buffer)
			inFlight <- piece{slices.Clone(buffer[:count]), err, time.Now().Add(by)}
		}
	}()
	reader, writer := io.Pipe()
	go func() {
		for next := range inFlight {
			time.Sleep(time.Until(next.due))
			writer.Write(next.bytes)
			if next.err != nil {
				writer.CloseWithError(next.err)
			}
		}
	}()
	return reader
}

// owner returns the member whose process owns the other end of a connection.
func (n *Network) owner(connection *net.TCPConn) (*Member, error) {
	here := connection.LocalAddr().(*net.TCPAddr)
	there := connection.RemoteAddr().(*net.TCPAddr)
	table, err := os.ReadFile("/proc/net/tcp")
	if err != nil {
		return nil, err
	}
	wanted := fmt.Sprintf(":%04X ", there.Port)
	remote := fmt.Sprintf(":%04X ", here.Port)
	for _, line := range strings.Split(string(table), "\n") {
		fields := strings.Fields(line)
		if len(fields) < 10 || !strings.HasSuffix(fields[1]+" ", wanted) || !strings.HasSuffix(fields[2]+" ", remote) {
			continue
		}
		for _, m := range n.cluster.Members {
			if m.holdsSocket(fields[9]) {
				return m, nil
			}
		}
	}
	return nil, fmt.Errorf("no member holds the connection from port %d", there.Port)
}

// holdsSocket is true if the member's process has a socket with this inode.
func (m *Member) holdsSocket(inode string) bool {
	m.mutex.Lock()
	process := m.process
	m.mutex.Unlock()
	if process == nil {
		return false
	}
	folder := "/proc/" + strconv.Itoa(process.Process.Pid) + "/fd"
	files, err := os.ReadDir(folder)
	if err != nil {
		return false
	}
	for _, file := range files {
		if target, err := os.Readlink(folder + "/" + file.Name()); err == nil && target == "socket:["+inode+"]" {
			return true
		}
	}
	return false
}
