package v2

import (
	"encoding/json"
	"strings"
	"testing"
)

// lines makes requests of a text with one request per line: method, path, body and content type. Lines that begin with #
// are comments.
func lines(text string) []request {
	var requests []request
	for line := range strings.Lines(text) {
		fields := strings.Fields(line)
		if len(fields) == 0 || strings.HasPrefix(fields[0], "#") {
			continue
		}
		r := request{method: fields[0], path: fields[1]}
		if len(fields) > 2 {
			r.body = fields[2]
		}
		if len(fields) > 3 {
			r.kind = strings.Join(fields[3:], " ")
		}
		requests = append(requests, r)
	}
	return requests
}

// TestKeys is a story of a few files and directories, with every method and every error of the store.
func TestKeys(t *testing.T) {
	requests := lines(`
		GET    /v2/keys
		GET    /v2/keys/
		HEAD   /v2/keys/
		PUT    /v2/keys/message value=Hello+world
		GET    /v2/keys/message
		HEAD   /v2/keys/message
		GET    /v2/keys/message/
		GET    /v2/keys/message?quorum=true
		HEAD   /v2/keys/message?quorum=true
		PUT    /v2/keys/message value=Hello+etcd
		PUT    /v2/keys/message?value=from+the+query
		PUT    /v2/keys/message?value=query value=body
		PUT    /v2/keys/message
		PUT    /v2/keys/message {"value":"x"} application/json
		PUT    /v2/keys/message value=1&noValueOnSuccess=true
		GET    /v2/keys/message?noValueOnSuccess=true
		DELETE /v2/keys/message?noValueOnSuccess=true
		DELETE /v2/keys/message
		GET    /v2/keys/message
		HEAD   /v2/keys/message
		# creation, update, comparison
		PUT    /v2/keys/foo?prevExist=true value=bar
		PUT    /v2/keys/foo?prevExist=false value=bar
		PUT    /v2/keys/foo?prevExist=false value=bar
		PUT    /v2/keys/foo?prevExist=true value=bar2
		PUT    /v2/keys/foo?prevExist=true
		PUT    /v2/keys/foo?prevValue=two value=three
		PUT    /v2/keys/foo value=one
		PUT    /v2/keys/foo?prevValue=two value=three
		PUT    /v2/keys/foo?prevValue=one value=two
		PUT    /v2/keys/foo?prevValue=one&prevIndex=1 value=three
		PUT    /v2/keys/foo?prevValue=two&prevIndex=1 value=three
		PUT    /v2/keys/foo?prevIndex=1 value=three
		PUT    /v2/keys/foo?prevExist=true&prevValue=two value=four
		PUT    /v2/keys/foo?prevExist=false&prevValue=four value=five
		PUT    /v2/keys/none?prevValue=a value=b
		PUT    /v2/keys/none?prevIndex=7 value=b
		DELETE /v2/keys/foo?prevValue=x
		DELETE /v2/keys/foo?prevIndex=1
		DELETE /v2/keys/foo?prevValue=x&prevIndex=1
		DELETE /v2/keys/foo?prevValue=four
		DELETE /v2/keys/none?prevValue=four
		# directories
		PUT    /v2/keys/dir?dir=true
		PUT    /v2/keys/dir?dir=true
		PUT    /v2/keys/dir value=file
		PUT    /v2/keys/dir?dir=true&prevExist=true
		PUT    /v2/keys/dir?dir=true&prevExist=true value=x
		PUT    /v2/keys/dir?dir=true&prevExist=false
		PUT    /v2/keys/dir?prevValue=x value=y
		PUT    /v2/keys/dir?prevIndex=1 value=y
		GET    /v2/keys/dir
		PUT    /v2/keys/dir/a/b/c value=deep
		PUT    /v2/keys/dir/file value=flat
		PUT    /v2/keys/dir/file/below value=wrong
		GET    /v2/keys/dir/file/below
		DELETE /v2/keys/dir/file/below
		POST   /v2/keys/dir/file value=wrong
		PUT    /v2/keys/dir/_hidden value=secret
		PUT    /v2/keys/dir/_hidden_dir/x value=secret
		GET    /v2/keys/dir
		GET    /v2/keys/dir?recursive=true&sorted=true
		GET    /v2/keys/dir?recursive=true
		GET    /v2/keys/?recursive=true&sorted=true
		GET    /v2/keys/dir/_hidden
		GET    /v2/keys/dir/_hidden_dir?recursive=true
		GET    /v2/keys/dir?quorum=true&recursive=true&sorted=true
		DELETE /v2/keys/dir
		DELETE /v2/keys/dir?dir=true
		DELETE /v2/keys/dir?prevValue=x
		DELETE /v2/keys/dir?prevIndex=1
		DELETE /v2/keys/dir/a/b?recursive=true
		GET    /v2/keys/dir/a
		DELETE /v2/keys/dir/a?dir=true
		DELETE /v2/keys/dir?recursive=true
		GET    /v2/keys/dir
		# keys in order
		POST   /v2/keys/queue value=Job1
		POST   /v2/keys/queue value=Job2
		POST   /v2/keys/queue?dir=true
		POST   /v2/keys/queue?noValueOnSuccess=true value=Job3
		POST   /v2/keys/queue?prevExist=true value=Job4
		GET    /v2/keys/queue?recursive=true&sorted=true
		DELETE /v2/keys/queue?recursive=true
		POST   /v2/keys/ value=root
		POST   /v2/keys value=root
		# the root
		PUT    /v2/keys value=x
		PUT    /v2/keys/ value=x
		PUT    /v2/keys/?dir=true
		PUT    /v2/keys/?prevExist=true value=x
		PUT    /v2/keys/?prevExist=false value=x
		PUT    /v2/keys/?prevValue=a value=x
		DELETE /v2/keys
		DELETE /v2/keys/?recursive=true
		DELETE /v2/keys/?dir=true
		DELETE /v2/keys/?prevValue=a
		# times to live
		PUT    /v2/keys/ttl value=bar&ttl=1000
		GET    /v2/keys/ttl
		PUT    /v2/keys/ttl?prevExist=true value=bar&ttl=
		PUT    /v2/keys/ttl?prevExist=true value=bar&ttl=2000
		PUT    /v2/keys/ttl?prevExist=true ttl=3000&refresh=true
		PUT    /v2/keys/ttl ttl=3000&refresh=true
		PUT    /v2/keys/ttl?prevValue=bar ttl=3000&refresh=true
		PUT    /v2/keys/ttl?prevValue=bar value=x&ttl=3000&refresh=true
		PUT    /v2/keys/ttl refresh=true
		PUT    /v2/keys/none ttl=3000&refresh=true
		PUT    /v2/keys/none?prevExist=true ttl=3000&refresh=true
		PUT    /v2/keys/ttldir?dir=true ttl=1000
		PUT    /v2/keys/ttldir?dir=true&prevExist=true ttl=2000
		PUT    /v2/keys/ttldir/x value=1
		GET    /v2/keys/ttldir?recursive=true
		PUT    /v2/keys/ttl value=bar&ttl=99999999999
		PUT    /v2/keys/ttl value=bar&ttl=18446744073709551616
		# history
		GET    /v2/keys/ttl?wait=true&waitIndex=1
		GET    /v2/keys/queue?wait=true&waitIndex=1
		GET    /v2/keys/queue?wait=true&waitIndex=1&recursive=true
		GET    /v2/keys/?wait=true&waitIndex=4&recursive=true
		GET    /v2/keys/dir/a/b/c?wait=true&waitIndex=1
		GET    /v2/keys/ttl?wait=true&quorum=true
		# This time has passed already, and each server removes the key at another moment. So nothing may follow.
		PUT    /v2/keys/ttl value=bar&ttl=18446744073709551615
	`)
	both(t).compare(t, requests)
	t.Logf("%d responses compared", len(requests))
}

// TestEveryParameter sends each parameter with valid and invalid values by each method.
func TestEveryParameter(t *testing.T) {
	p, requests := both(t), lines("PUT /v2/keys/key value=1")
	numbers := []string{"", "0", "1", "+1", "-1", "1.5", "0x1", "1_000", "18446744073709551615", "18446744073709551616", "one", "%201"}
	booleans := []string{"", "true", "yes", "TRUE", "tRUE", "false", "2"}
	for _, method := range []string{"GET", "HEAD", "PUT", "POST", "DELETE"} {
		for _, name := range []string{"recursive", "sorted", "dir", "quorum", "stream", "noValueOnSuccess", "prevExist", "refresh"} {
			for _, value := range booleans {
				requests = append(requests, request{method: method, path: "/v2/keys/key?" + name + "=" + value})
			}
		}
		for _, name := range []string{"prevIndex", "waitIndex"} {
			for _, value := range numbers {
				requests = append(requests, request{method: method, path: "/v2/keys/key?" + name + "=" + value})
			}
		}
		for _, query := range []string{"wait=", "wait=x", "wait=false", "ttl=", "ttl=x", "ttl=-1", "ttl=1.5", "ttl=1000000", "prevValue=", "prevValue=x",
			"prevValue=1", "value=", "value=%F0%9F%98%80", "a;b", "%zz", "a=%4", "&&", "=", "unknown=1", "recursive=true&recursive=x", "recursive=x&recursive=true"} {
			requests = append(requests, request{method: method, path: "/v2/keys/key?" + query})
		}
		if method != "GET" {
			requests = append(requests, request{method: method, path: "/v2/keys/key?wait=true"})
		}
	}
	p.compare(t, requests)
	t.Logf("%d responses compared", len(requests))
}

// TestUnusualRequests has paths, bodies and methods that clients rarely send.
func TestUnusualRequests(t *testing.T) {
	long := strings.Repeat("x", 10_000)
	requests := lines(`
		GET     /v2/keys//foo
		GET     /v2/keys//foo?a=b&c=<'">
		PUT     /v2/keys//foo value=1
		HEAD    /v2/keys//foo
		GET     //v2/keys/foo
		GET     /v2/keys/../keys/foo
		GET     /v2/keys/./foo/
		GET     /v2/keys/..
		GET     /v2/keys/%2e%2e/%2e%2e/health
		GET     /v2/keys/a%2f%2fb
		GET     /v2/keys/a%20%3fb//c
		GET     /v2/keys/%zz
		GET     /v2/keys/%
		GET     /v2/keys/%F0%9F%98%80
		GET     /v2/keys/%F0%9F%98%80//
		PUT     /v2/keys/%F0%9F%98%80/%E2%82%AC value=%F0%9F%98%80
		GET     /v2/keys/%F0%9F%98%80?recursive=true
		PUT     /v2/keys/a%2Fb value=1
		GET     /v2/keys/a
		PUT     /v2/keys/100%25 value=1
		PUT     /v2/keys/%00%01%7f value=%00%01%7f
		PUT     /v2/keys/%3Cb%3E&'" value=%3Cb%3E%26%27%22
		PUT     /v2/keys/%FF value=1
		GET     /v2/keys/%FF
		PUT     /v2/keys/bytes value=%FF%FEa
		PUT     /v2/keys/plus+sign value=a+b%2Bc
		PUT     /v2/keys/...  value=1
		PUT     /v2/keys/*    value=1
		PUT     /v2/keys/:;=@ value=1
		GET     /v2
		GET     /v2/
		GET     /v2/keysx
		GET     /v2/nothing
		GET     /v2/admin/config
		GET     /V2/keys
		PATCH   /v2/keys/x
		PATCH   /v2/members
		TRACE   /v2/keys/x
		OPTIONS /v2/keys/x
		OPTIONS /v2/nothing
		# content types
		PUT     /v2/keys/type value=1 text/plain
		PUT     /v2/keys/type value=1 Application/X-WWW-form-urlencoded
		PUT     /v2/keys/type value=1 application/x-www-form-urlencoded;
		PUT     /v2/keys/type value=1 application/x-www-form-urlencoded; charset=utf-8
		PUT     /v2/keys/type value=1 application/x-www-form-urlencoded; charset
		PUT     /v2/keys/type value=1 application/x-www-form-urlencoded; a="b;c"
		PUT     /v2/keys/type value=1 application/x-www-form-urlencoded; a=b; a=c
		PUT     /v2/keys/type value=1 application/x-www-form-urlencoded; a=b; a=b
		PUT     /v2/keys/type value=1 x/
		PUT     /v2/keys/type value=1 /x
		PUT     /v2/keys/type value=1 x
		PUT     /v2/keys/type value=1 x y
		PUT     /v2/keys/type value=1 multipart/form-data; boundary=x
		PUT     /v2/keys/type value=%zz
		PUT     /v2/keys/type value=%4
		PUT     /v2/keys/type value=1;a=2
		PUT     /v2/keys/type value=1&&=&a
		POST    /v2/keys/type value=1 x/
		DELETE  /v2/keys/type value=1 x/
	`)
	for _, r := range []request{
		{method: "PUT", path: "/v2/keys/" + long, body: "value=1"},
		{method: "GET", path: "/v2/keys/" + long},
		{method: "DELETE", path: "/v2/keys/" + long},
		{method: "GET", path: "/v2/keys" + strings.Repeat("/"+long[:100], 99)},
		{method: "PUT", path: "/v2/keys" + strings.Repeat("/x", 400), body: "value=1"},
		{method: "GET", path: "/v2/keys/x?recursive=true"},
		{method: "DELETE", path: "/v2/keys/x?recursive=true"},
		{method: "PUT", path: "/v2/keys" + strings.Repeat("/y", 5000), body: "value=1"},
		{method: "PUT", path: "/v2/keys/long", body: "value=" + strings.Repeat("y", 1<<20)},
		{method: "GET", path: "/v2/keys/long"},
		{method: "PUT", path: "/v2/keys/long", body: "value=" + strings.Repeat("z", 10<<20)},
		{method: "PUT", path: "/v2/keys/long?value=" + long},
	} {
		requests = append(requests, r)
	}
	both(t).compare(t, requests)
	t.Logf("%d responses compared", len(requests))
}

// TestOtherPages reads members, machines and statistics, and sends invalid changes of members.
func TestOtherPages(t *testing.T) {
	const object = "application/json"
	p := both(t)
	requests := lines(`
		GET    /v2/machines
		HEAD   /v2/machines
		PUT    /v2/machines
		GET    /v2/machines/
		GET    /v2/members
		GET    /v2/members/
		HEAD   /v2/members
		GET    /v2/members/leader
		GET    /v2/members/leader/
		GET    /v2/members/x
		GET    /v2/stats
		GET    /v2/stats/
		GET    /v2/stats/x
		HEAD   /v2/stats/self
		GET    /v2/stats/self
		GET    /v2/stats/leader
		PUT    /v2/stats/leader
		POST   /v2/stats/store
		DELETE /v2/members
		DELETE /v2/members/
		DELETE /v2/members/x
		DELETE /v2/members/+1
		DELETE /v2/members/0001
		DELETE /v2/members/ABC
		DELETE /v2/members/12345678901234567
		PUT    /v2/members
		PUT    /v2/members/x
		PUT    /v2/members/1
		POST   /v2/members {"peerURLs":["http://127.0.0.1:1"]}
		POST   /v2/members {"peerURLs":["http://127.0.0.1:1"]} text/plain; x=y
		POST   /v2/members {"peerURLs":["http://127.0.0.1:1"]} Application/JSON
		PUT    /v2/members/1 {"peerURLs":["http://127.0.0.1:1"]} application/json
		PUT    /v2/members/1 {"peerURLs":["http://127.0.0.1:1"]} Application/json; charset=utf-8
	`)
	for _, body := range []string{
		"", "{", "}", "[]", "null", "{}", "7", `"x"`, "true", "x", "{} x", `{"peerURLs"}`, `{"peerURLs":}`, `{"peerURLs":null}`, `{"peerURLs":"x"}`,
		`{"peerURLs":[]}`, `{"peerURLs":[1]}`, `{"peerURLs":[null]}`, `{"peerURLs":[""]}`, `{"peerURLs":{"a":1}}`, `{"peerurls":["x"]}`,
		`{"peerURLs":["127.0.0.1:1"]}`, `{"peerURLs":["ftp://127.0.0.1:1"]}`, `{"peerURLs":["http://127.0.0.1"]}`,
		`{"peerURLs":["http://127.0.0.1:1/x"]}`, `{"peerURLs":["http://a b:1"]}`, `{"peerURLs":["%"]}`, `{"peerURLs":["\x"]}`, "{\"a\":\"\n\"}", "nul", "-", "1.", "01",
	} {
		requests = append(requests, request{method: "POST", path: "/v2/members", body: body, kind: object})
	}
	for _, r := range []request{
		{method: "POST", path: "/v2/members", body: `{"peerURLs":["PEER"]}`},
		{method: "PUT", path: "/v2/members/MEMBER", body: `{"peerURLs":["PEER"]}`},
		{method: "GET", path: "/v2/members"},
		// The new member never starts, so this has to be the last request.
		{method: "POST", path: "/v2/members", body: `{"peerURLs":["http://127.0.0.1:3","http://127.0.0.1:2"],"name":"x"}`},
	} {
		r.kind = object
		requests = append(requests, r)
	}
	p.compare(t, requests)
	t.Logf("%d responses compared", len(requests))
}

// TestUsers is a story of users and roles, before and after logins are needed.
func TestUsers(t *testing.T) {
	const object = "application/json"
	put := func(path, body string) request {
		return request{method: "PUT", path: "/v2/auth" + path, body: body, kind: object}
	}
	do := func(method, path string) request { return request{method: method, path: "/v2/auth" + path} }
	story := []request{
		do("GET", "/enable"), do("PUT", "/enable"), do("DELETE", "/enable"), do("POST", "/enable"), do("HEAD", "/enable"), do("GET", "/enable/"),
		do("GET", "/users"), do("GET", "/users/"), do("GET", "/roles"), do("GET", "/roles/"), do("PUT", "/users"), do("GET", "/users/a/b"),
		do("GET", "/users/none"), do("GET", "/roles/none"), do("GET", "/roles/root"), do("GET", "/roles/guest"), do("DELETE", "/users/none"), do("DELETE", "/roles/none"),
		do("DELETE", "/roles/root"), do("POST", "/users/a"), do("GET", ""), do("GET", "/nothing"),
		put("/users/u", ``), put("/users/u", `{`), put("/users/u", `[]`), put("/users/u", `{"user":"x","password":"p"}`), put("/users/u", `{"user":"u"}`),
		put("/users/u", `{"user":1}`), put("/users/u", `{"user":"u","password":"p"}`), put("/users/u", `{"user":"u","password":"p2"} and more`), put("/users/u", `{"user":"u"}`),
		put("/users/u", `{"user":"u","grant":["r"]}`), put("/users/u", `{"user":"u","grant":["r"]}`), put("/users/u", `{"user":"u","revoke":["x"]}`),
		put("/users/u", `{"user":"u","roles":["r"],"grant":["x"]}`), put("/users/u", `{"user":"u","roles":["r"]}`), put("/users/u", `{"user":"u","password":"p","roles":["r"]}`),
		put("/users/v", `{"USER":"v","Password":"p","Roles":["r","guest"]}`), put("/users/none", `{"user":"none","grant":["r"]}`), do("GET", "/users/u"), do("GET", "/users"),
		put("/roles/r", `{"role":"x"}`), put("/roles/r", `{"role":"r","permissions":{"kv":{"read":["/a","/b/*"],"write":["/a/*"]}}}`), put("/roles/r", `{"role":"r"}`),
		put("/roles/r", `{"role":"r","permissions":{"kv":{"read":["/x"]}},"grant":{"kv":{"read":["/y"]}}}`), put("/roles/r", `{"role":"r","grant":{"kv":{"read":["/a"]}}}`),
		put("/roles/r", `{"role":"r","grant":{"kv":{"write":["/c"]}}}`), put("/roles/r", `{"role":"r","revoke":{"kv":{"write":["/c","/none"]}}}`),
		put("/roles/r", `{"role":"r","revoke":{"kv":{"write":["/none"]}}}`), put("/roles/empty", `{"role":"empty","grant":{},"revoke":null}`), put("/roles/none", `{"role":"none","grant":{"kv":{"read":["/a"]}}}`),
		put("/roles/root", `{"role":"root"}`), put("/roles/root", `{"role":"root","grant":{"kv":{"read":["/a"]}}}`), put("/roles/x", `{"permissions":[]}`),
		do("GET", "/roles/r"), do("GET", "/roles"), do("GET", "/users/u"), do("GET", "/users/v"), do("GET", "/users"), do("PUT", "/enable"),
		put("/users/root", `{"user":"root","password":"secret"}`), do("GET", "/users/root"), do("PUT", "/enable"), do("PUT", "/enable"), do("GET", "/enable"),
		put("/roles/guest", `{"role":"guest","revoke":{"kv":{"read":["/*"],"write":["/*"]}}}`),
	}
	key := func(method, path string) request { return request{method: method, path: "/v2/keys" + path} }
	pages := []request{
		key("PUT", "/a/x"), key("PUT", "/b/x"), key("GET", "/a"), key("GET", "/a?recursive=true"), key("GET", "/b/x"), key("GET", "/b?recursive=true"), key("GET", "/b/?recursive=true"),
		key("GET", "/"), key("GET", ""), key("DELETE", "/a/x"), key("POST", "/a"), key("HEAD", "/a"), key("GET", "/a?wait=true&waitIndex=1"),
		do("GET", "/users"), do("GET", "/users/u"), do("GET", "/roles"), do("GET", "/enable"), put("/users/n", `{"user":"n","password":"p"}`), do("DELETE", "/users/n"),
		{method: "GET", path: "/v2/members"}, {method: "DELETE", path: "/v2/members/1"}, {method: "POST", path: "/v2/members"}, {method: "GET", path: "/v2/machines"}, {method: "GET", path: "/v2/stats/self"},
	}
	for _, login := range []string{"", "none:p", ":", "../enabled:x"} {
		for _, page := range pages {
			page.login = login
			story = append(story, page)
		}
	}
	// etcd needs a tenth of a second for each password.
	for _, login := range []string{"root:secret", "root:wrong", "u:p2", "v:p"} {
		for number := range 9 {
			page := pages[(number*5+len(login))%len(pages)]
			page.login = login
			story = append(story, page)
		}
	}
	for _, r := range []request{
		put("/roles/guest", `{"role":"guest","revoke":{"kv":{"read":["/*"],"write":["/*"]}}}`), do("GET", "/roles/guest"), do("DELETE", "/users/root"), do("DELETE", "/roles/r"),
		do("GET", "/users/u"), do("GET", "/users"), do("DELETE", "/users/u"), do("DELETE", "/users/u"), do("DELETE", "/enable"),
	} {
		r.login = "root:secret"
		story = append(story, r)
	}
	story = append(story, do("DELETE", "/enable"), do("DELETE", "/users/root"), do("GET", "/users"))
	both(t).compare(t, story)
	t.Logf("%d responses compared", len(story))
}

// TestStatisticsOfTheStore compares the counts after the same requests.
func TestStatisticsOfTheStore(t *testing.T) {
	p := both(t)
	count := func(s *server) map[string]int {
		got, err := s.send(request{method: "GET", path: "/v2/stats/store"})
		counts := map[string]int{}
		if err != nil || json.Unmarshal(got.body, &counts) != nil {
			t.Fatalf("%s: %v %s", s.name, err, got.body)
		}
		return counts
	}
	before := [2]map[string]int{count(p[0]), count(p[1])}
	p.compare(t, lines(`
		PUT /v2/keys/a value=1
		PUT /v2/keys/a/b value=1
		PUT /v2/keys/a?prevExist=false value=1
		PUT /v2/keys/b?prevExist=false value=1
		PUT /v2/keys/a?prevExist=true value=1
		PUT /v2/keys/x?prevExist=true value=1
		PUT /v2/keys/a?prevValue=1 value=2
		PUT /v2/keys/a?prevValue=1 value=2
		GET /v2/keys/a
		GET /v2/keys/x
		DELETE /v2/keys/a?prevValue=1
		DELETE /v2/keys/a?prevValue=2
		DELETE /v2/keys/a
		DELETE /v2/keys/b
	`))
	after := [2]map[string]int{count(p[0]), count(p[1])}
	for name := range after[0] {
		if strings.HasPrefix(name, "delete") || strings.HasPrefix(name, "compareAndDelete") {
			// etcd counts some refused deletions as successful, and others not at all.
			continue
		}
		if theirs, ours := after[0][name]-before[0][name], after[1][name]-before[1][name]; theirs != ours {
			t.Errorf("%s has grown by %d in etcd, and by %d in quorate", name, theirs, ours)
		}
	}
}
