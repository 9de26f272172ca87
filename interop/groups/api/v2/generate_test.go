package v2

import (
	"fmt"
	"math/rand/v2"
	"net/url"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"
)

const (
	countShort = 5_000
	countFull  = 50_000
	// roundLength is the number of requests after which all keys are deleted. So a difference has a short history.
	roundLength = 200
	// reduceTimeout limits the time for shortening a sequence of requests.
	reduceTimeout = 2 * time.Minute
)

// TestGeneratedRequests sends random requests for few keys to both servers.
func TestGeneratedRequests(t *testing.T) {
	seed, count := number(t, "QUORATE_V2_SEED", 1), countShort
	if os.Getenv("QUORATE_INTEROP_FULL") != "" {
		count = countFull
	}
	count = number(t, "QUORATE_V2_COUNT", count)
	t.Logf("QUORATE_V2_SEED=%d", seed)
	p, random, started := both(t), rand.New(rand.NewPCG(uint64(seed), 0)), time.Now()
	reached, reasons := map[string]int{}, map[string]int{}
	for sent := 0; sent < count; sent += roundLength {
		round := make([]request, min(roundLength, count-sent))
		for number := range round {
			round[number] = generate(random)
		}
		if at := p.play(t, round, reached, reasons); at >= 0 {
			t.Errorf("QUORATE_V2_SEED=%d: request %d differs:\n%s", seed, sent+at, p.reduce(t, round[:at+1]))
			return
		}
	}
	for what, times := range reached {
		t.Logf("%6d responses: %s", times, what)
	}
	for reason, times := range reasons {
		t.Logf("%6d known differences: %s", times, reason)
	}
	t.Logf("%d requests in %.0f s", count, time.Since(started).Seconds())
}

func number(t *testing.T, variable string, otherwise int) int {
	t.Helper()
	text := os.Getenv(variable)
	if text == "" {
		return otherwise
	}
	number, err := strconv.Atoi(text)
	if err != nil {
		t.Fatalf("%s=%q is no number", variable, text)
	}
	return number
}

// play deletes all keys, and sends the requests. It returns the number of the first one whose responses differ, or -1.
func (p pair) play(t *testing.T, requests []request, reached, reasons map[string]int) int {
	t.Helper()
	for _, key := range names {
		p.ask(request{method: "DELETE", path: "/v2/keys/" + url.PathEscape(key) + "?recursive=true"})
	}
	first := p.level(t)
	for number, r := range requests {
		r = r.from(first)
		responses := p.ask(r)
		reached[kindOf(responses[0])]++
		if responses[0] == responses[1] {
			continue
		}
		reason := known(r, responses)
		if reason == "" {
			return number
		}
		reasons[reason]++
	}
	return -1
}

var kinds = regexp.MustCompile(`^(\d+).*?(?:errorCode\\":(\d+)|action\\":\\"(\w+))`)

// kindOf returns the status of a response, with its action or error.
func kindOf(response string) string {
	if found := kinds.FindStringSubmatch(response); found != nil {
		return found[1] + " " + found[2] + found[3]
	}
	return response[:3]
}

// reduce shortens a sequence that ends in a difference as far as possible.
func (p pair) reduce(t *testing.T, requests []request) string {
	t.Helper()
	ignored := map[string]int{}
	for deadline, piece := time.Now().Add(reduceTimeout), len(requests)/2; piece >= 1; piece /= 2 {
		for from := 0; from+piece < len(requests) && time.Now().Before(deadline); {
			shorter := append(append([]request{}, requests[:from]...), requests[from+piece:]...)
			if at := p.play(t, shorter, ignored, ignored); at >= 0 {
				requests = shorter[:at+1]
			} else {
				from += piece
			}
		}
	}
	at := p.play(t, requests[:len(requests)-1], ignored, ignored)
	if at >= 0 {
		return "another request differs now"
	}
	first, lines := p.level(t), []string{}
	for _, r := range requests {
		lines = append(lines, r.String())
	}
	return fmt.Sprintf("%s\n%s", strings.Join(lines, "\n"), explain(p.ask(requests[len(requests)-1].from(first))))
}

// from replaces {N} in the parameters by the index N after the first one of the round.
func (r request) from(first uint64) request {
	replace := func(text string) string {
		return indexes.ReplaceAllStringFunc(text, func(found string) string {
			after, _ := strconv.ParseUint(found[1:len(found)-1], 10, 64)
			return strconv.FormatUint(first+after, 10)
		})
	}
	r.path, r.body = replace(r.path), replace(r.body)
	return r
}

var (
	indexes = regexp.MustCompile(`\{\d+\}`)
	names   = []string{"a", "b", "c", "_h", "ä b", "x+y"}
	values  = []string{"1", "2", "", "1", "one two", "<&>", "😀", "\"\\\n\t\b\f\x01", "\xff", "a=b&c;d%"}
	flags   = []string{"true", "false", "1", "0", "T", "F", "True", "", "maybe"}
	// Keys must not expire while the servers are compared.
	ttls1000 = []string{"100000", "1000000", "", "-1", "x", "1.5"}
)

func pick[T any](random *rand.Rand, list []T) T { return list[random.IntN(len(list))] }

// generate makes a request. Its valid parameters are more frequent than the others.
func generate(random *rand.Rand) request {
	path := "/v2/keys"
	for range pick(random, []int{0, 1, 1, 1, 1, 1, 1, 1, 2, 2, 2, 3}) {
		path += "/" + url.PathEscape(names[min(random.IntN(len(names)), random.IntN(len(names)))])
	}
	if random.IntN(20) == 0 {
		path += pick(random, []string{"/", "//", "/.", "/../c", "%2F", "/%2e%2e/b"})
	}
	r := request{method: pick(random, []string{"GET", "GET", "GET", "PUT", "PUT", "PUT", "PUT", "POST", "DELETE", "DELETE", "HEAD"}), path: path}
	parameters := url.Values{}
	flag := func(name string, often int) {
		if random.IntN(100) < often {
			value := "true"
			if random.IntN(5) == 0 {
				value = pick(random, flags)
			}
			parameters.Set(name, value)
		}
	}
	index := func() string { return fmt.Sprintf("{%d}", random.IntN(40)) }
	switch r.method {
	case "GET", "HEAD":
		flag("recursive", 30)
		flag("sorted", 30)
		flag("quorum", 20)
		if random.IntN(200) == 0 {
			parameters.Set("wait", "true")
			parameters.Set("waitIndex", index())
			r.waits = r.method == "GET"
		}
	case "DELETE":
		flag("dir", 30)
		flag("recursive", 40)
	default:
		flag("dir", 15)
		flag("prevExist", 25)
		flag("noValueOnSuccess", 10)
		flag("refresh", 5)
		if random.IntN(4) > 0 {
			parameters.Set("value", pick(random, values[random.IntN(2)*2:]))
		}
		if random.IntN(6) == 0 {
			parameters.Set("ttl", pick(random, ttls1000))
		}
	}
	if random.IntN(8) == 0 {
		parameters.Set("prevValue", pick(random, values[random.IntN(2):4]))
	}
	if random.IntN(12) == 0 {
		parameters.Set("prevIndex", index())
	}
	// The braces of an index stay as they are.
	encoded := strings.NewReplacer("%7B", "{", "%7D", "}").Replace(parameters.Encode())
	switch {
	case encoded == "":
	case (r.method == "PUT" || r.method == "POST") && random.IntN(3) > 0:
		r.body = encoded
		if random.IntN(30) == 0 {
			r.kind = pick(random, []string{"text/plain", "application/json", form + "; charset=utf-8", "a b", "x/"})
		}
	default:
		r.path += "?" + encoded
	}
	return r
}
