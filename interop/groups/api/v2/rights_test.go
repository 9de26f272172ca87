package v2

import (
	"context"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"quorate/interop/harness/daemon"
	"quorate/interop/harness/writers"
)

// TestTheV3UsersGuardTheMembers checks that the v2 API is no way around the logins of the v3 API.
func TestTheV3UsersGuardTheMembers(t *testing.T) {
	d := daemon.New(t)
	d.Start(t)
	client, err := writers.Connect(d.Endpoint)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	s := newServer(t, "quorate", d.Endpoint)
	check := func(expected string, r request) {
		t.Helper()
		if response := s.ask(r); !strings.HasPrefix(response, expected) {
			t.Errorf("%s: expected %s, got %s", r, expected, response)
		}
	}
	user := func(login string) request {
		return request{method: "PUT", path: "/v2/auth/users/u", body: `{"user":"u","password":"p"}`, kind: "application/json", login: login}
	}
	for _, name := range []string{"root", "alice"} {
		if _, err := client.UserAdd(ctx, name, name+"'s"); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := client.UserGrantRole(ctx, "root", "root"); err != nil {
		t.Fatal(err)
	}
	check("200", request{method: "GET", path: "/v2/members"})
	if _, err := client.AuthEnable(ctx); err != nil {
		t.Fatal(err)
	}
	check("401", request{method: "PUT", path: "/v2/keys/a", body: "value=1"})
	check("201", request{method: "PUT", path: "/v2/keys/a", body: "value=1", login: "root:root's"})
	for _, login := range []string{"", "alice:alice's", "root:wrong", "none:x"} {
		for _, r := range []request{
			{method: "GET", path: "/v2/members"}, {method: "GET", path: "/v2/members/leader"}, {method: "GET", path: "/v2/machines"},
			{method: "DELETE", path: "/v2/members/MEMBER"}, {method: "POST", path: "/v2/members", body: `{"peerURLs":["http://127.0.0.1:1"]}`, kind: "application/json"},
			{method: "PUT", path: "/v2/auth/enable"}, {method: "DELETE", path: "/v2/auth/roles/guest"}, user(login),
		} {
			r.login = login
			check("401", r)
		}
	}
	check("200", request{method: "GET", path: "/v2/members", login: "root:root's"})
	check("404", request{method: "DELETE", path: "/v2/members/1", login: "root:root's"})
	check("201", user("root:root's"))
	root, err := clientv3.New(clientv3.Config{Endpoints: []string{d.Endpoint}, Username: "root", Password: "root's"})
	if err != nil {
		t.Fatal(err)
	}
	defer root.Close()
	if _, err := root.AuthDisable(ctx); err != nil {
		t.Fatal(err)
	}
	check("200", request{method: "GET", path: "/v2/members"})
}

func TestTheAPICanBeSwitchedOff(t *testing.T) {
	d := daemon.New(t)
	d.Flags = []string{"--enable-v2=false"}
	d.Start(t)
	s := &server{name: "quorate", url: d.Endpoint, client: newClient(t), masked: strings.NewReplacer(), own: strings.NewReplacer()}
	for _, path := range []string{"/v2/keys", "/v2/keys/a", "/v2/members", "/v2/machines", "/v2/stats/self", "/v2/auth/enable"} {
		if response := s.ask(request{method: "GET", path: path}); !strings.HasPrefix(response, "404") || !strings.Contains(response, "404 page not found") {
			t.Errorf("%s: %s", path, response)
		}
	}
}
