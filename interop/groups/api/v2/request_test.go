package v2

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"
)

const (
	form = "application/x-www-form-urlencoded"
	// patience is the time limit for a response.
	patience = 20 * time.Second
	// waitTime is the time after which a request that waits for a change is given up.
	waitTime = 300 * time.Millisecond
)

type request struct {
	method string
	// path may have a query. It is sent as it is.
	path, body string
	// kind is the content type of the body. The default is that of a form.
	kind string
	// login is a name and a password, with a colon between them.
	login string
	// waits is true if there may be no event to respond with.
	waits bool
}

func (r request) String() string {
	text := r.method + " " + short(r.path)
	if r.body != "" {
		text += fmt.Sprintf(" %q", short(r.body))
	}
	return strings.TrimSpace(text + " " + r.kind + " " + r.login)
}

func short(text string) string {
	if len(text) > 2000 {
		return fmt.Sprintf("%s… (%d bytes)", text[:100], len(text))
	}
	return text
}

type response struct {
	status int
	header http.Header
	body   []byte
	// isOpen is true if the body had not ended when the time was over.
	isOpen bool
}

// send makes a request, and reads the whole response.
func (s *server) send(r request) (*response, error) {
	limit := patience
	if r.waits {
		limit = waitTime
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	asked, err := http.NewRequestWithContext(ctx, r.method, s.url, strings.NewReader(s.own.Replace(r.body)))
	if err != nil {
		return nil, err
	}
	path, query, _ := strings.Cut(s.own.Replace(r.path), "?")
	asked.URL = &url.URL{Scheme: asked.URL.Scheme, Host: asked.URL.Host, Opaque: path, RawQuery: query}
	if r.body != "" || r.kind != "" {
		asked.Header.Set("Content-Type", form)
	}
	if r.kind != "" {
		asked.Header.Set("Content-Type", r.kind)
	}
	if name, password, ok := strings.Cut(r.login, ":"); ok {
		asked.SetBasicAuth(name, password)
	}
	got, err := s.client.Do(asked)
	if err != nil {
		return nil, err
	}
	defer got.Body.Close()
	if r.waits {
		time.AfterFunc(limit, cancel)
	}
	body, err := io.ReadAll(got.Body)
	if err != nil && !errors.Is(err, context.Canceled) {
		return nil, err
	}
	return &response{got.StatusCode, got.Header, body, err != nil}, nil
}

// ask makes a request, and returns the response as a text without the values that always differ.
func (s *server) ask(r request) string {
	got, err := s.send(r)
	if err != nil {
		return "no response: " + strings.ReplaceAll(err.Error(), s.url, "CLIENT")
	}
	end := ""
	if got.isOpen {
		end = " and more"
	}
	return fmt.Sprintf("%d %s %s%s", got.status, show(got.header), s.plain(r, string(got.body)), end)
}

// notCompared has the headers of the transport, and those that only one of the servers sends.
var notCompared = []string{"Date", "Content-Length", "Connection", "X-Quorate-Read-Age"}

// byNature has the headers whose values always differ.
var byNature = []string{"X-Etcd-Cluster-Id", "X-Raft-Index", "X-Raft-Term"}

func show(header http.Header) string {
	var shown []string
	for name, values := range header {
		switch {
		case slices.Contains(notCompared, name):
		case slices.Contains(byNature, name):
			shown = append(shown, name)
		default:
			shown = append(shown, fmt.Sprintf("%s: %q", name, values))
		}
	}
	slices.Sort(shown)
	return "{" + strings.Join(shown, ", ") + "}"
}

var (
	isSorted = regexp.MustCompile(`[?&]sorted=(1|t|T|true|TRUE|True)(&|$)`)
	times    = regexp.MustCompile(`"(expiration|startTime|uptime)":"[^"]+"`)
	ids      = regexp.MustCompile(`"id":"[0-9a-f]+"`)
	ttls     = regexp.MustCompile(`"ttl":[1-9][0-9]*`)
)

// plain returns a body without ids and times. etcd lists a directory in random order, unless it is asked to sort.
func (s *server) plain(r request, body string) string {
	if strings.Contains(body, `"nodes":[`) && !isSorted.MatchString(r.path) {
		var value any
		decoder := json.NewDecoder(strings.NewReader(body))
		decoder.UseNumber()
		if err := decoder.Decode(&value); err != nil {
			return fmt.Sprintf("no JSON: %q", body)
		}
		sortNodes(value)
		sorted, err := json.Marshal(value)
		if err != nil {
			return err.Error()
		}
		body = string(sorted)
	}
	body = ids.ReplaceAllString(times.ReplaceAllString(body, `"$1":TIME`), `"id":ID`)
	return fmt.Sprintf("%q", s.masked.Replace(ttls.ReplaceAllString(body, `"ttl":SECS`)))
}

func sortNodes(value any) {
	switch value := value.(type) {
	case map[string]any:
		for _, member := range value {
			sortNodes(member)
		}
	case []any:
		for _, member := range value {
			sortNodes(member)
		}
		key := func(node any) string {
			key, _ := node.(map[string]any)["key"].(string)
			return key
		}
		slices.SortFunc(value, func(a, b any) int { return strings.Compare(key(a), key(b)) })
	}
}
