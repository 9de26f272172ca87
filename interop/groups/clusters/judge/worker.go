package judge

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
)

// worker is a process that makes calls with a library of another language. It serves all plays of a case, so that it
// starts only once. It works on any number of orders at a time. An order and a response are a line each:
//
//	ID CLIENT connect URL,URL TIMEOUT_MS [USER PASSWORD]
//	ID CLIENT put KEY BYTES | get KEY | list PREFIX | lock NAME | renew LEASE | watch KEY
//	ID ok | ID error TEXT | ID event NUMBER
//
// A watch has `prev_kv`. It responds with the number at the start of each value, and with an error if it ends.
type worker struct {
	mutex   sync.Mutex
	orders  io.Writer
	last    int
	waiting map[int]func(word, text string)
}

func startWorker(t *testing.T, command []string) *worker {
	process := exec.Command(command[0], command[1:]...)
	process.Stderr, process.SysProcAttr = os.Stderr, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Setsid: true}
	orders, inErr := process.StdinPipe()
	responses, outErr := process.StdoutPipe()
	if err := errors.Join(inErr, outErr, process.Start()); err != nil {
		t.Fatal(err)
	}
	prefer(process.Process.Pid, othersNice)
	w := &worker{orders: orders, waiting: map[int]func(string, string){}}
	ended := make(chan struct{})
	t.Cleanup(func() {
		process.Process.Kill()
		<-ended
		process.Wait()
	})
	go func() {
		defer close(ended)
		for lines := bufio.NewScanner(responses); lines.Scan(); {
			number, rest, _ := strings.Cut(lines.Text(), " ")
			word, text, _ := strings.Cut(rest, " ")
			id, _ := strconv.Atoi(number)
			w.mutex.Lock()
			hear := w.waiting[id]
			w.mutex.Unlock()
			if hear != nil {
				hear(word, text)
			}
		}
		if t.Context().Err() == nil {
			t.Errorf("%s has ended", command)
		}
	}()
	return w
}

// order sends an order, and waits for its end.
func (w *worker) order(ctx context.Context, event func(int), words ...any) error {
	ended := make(chan error, 1)
	w.mutex.Lock()
	w.last++
	id := w.last
	w.waiting[id] = func(word, text string) {
		var err error
		switch word {
		case "event":
			number, _ := strconv.Atoi(text)
			event(number)
			return
		case "error":
			err = errors.New(text)
		}
		select {
		case ended <- err:
		default:
		}
	}
	w.mutex.Unlock()
	// A line is one write, which a pipe does not mix with others.
	if _, err := fmt.Fprintln(w.orders, append([]any{id}, words...)...); err != nil {
		return err
	}
	select {
	case err := <-ended:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// foreign is a client in a worker.
type foreign struct {
	*actor
	worker *worker
	name   string
	lease  int64
}

func connectForeign(c *actor, urls []string, lease int64) (library, error) {
	f := &foreign{c, c.play.workers[c.Library], c.play.t.Name() + c.prefix, lease}
	words := []any{f.name, "connect", strings.Join(urls, ","), int(c.Timeout)}
	if c.play.HasLogin {
		words = append(words, user, password)
	}
	ctx, cancel := context.WithTimeout(c.play.t.Context(), setUpTimeout)
	defer cancel()
	if err := f.worker.order(ctx, nil, words...); err != nil {
		return nil, err
	}
	return f, f.worker.order(ctx, nil, f.name, "get", c.key(0))
}

func (f *foreign) call(ctx context.Context, number int) error {
	arguments := map[string][]any{
		"put": {f.key(number), f.Size}, "get": {f.key(number)}, "list": {f.prefix + rowsFolder}, "lock": {f.freeLock()}, "renew": {f.lease},
	}
	return f.worker.order(ctx, nil, append([]any{f.name, f.Verb}, arguments[f.Verb]...)...)
}

func (f *foreign) watch(ctx context.Context, event func(int)) error {
	return f.worker.order(ctx, event, f.name, "watch", f.key(0))
}
