package http

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"quorate/interop/harness/daemon"
)

// member is a process of quorate alone, for behaviour that etcd does not have or gets wrong.
type member struct {
	*daemon.Daemon
	t       *testing.T
	pidFile string
}

// alone starts a member. `before` is a command of the shell that starts it.
func alone(t *testing.T, before string, flags ...string) *member {
	dir := t.TempDir()
	m := &member{Daemon: daemon.New(t), t: t, pidFile: filepath.Join(dir, "pid")}
	script := fmt.Sprintf("#!/bin/sh\n%s\necho $$ >%q\nexec %q \"$@\"\n", before, m.pidFile, os.Getenv("QUORATE_SERVER"))
	m.must(os.WriteFile(filepath.Join(dir, "quorate"), []byte(script), 0o755))
	t.Setenv("QUORATE_SERVER", filepath.Join(dir, "quorate"))
	m.Flags = append([]string{"--bcrypt-cost=4"}, flags...)
	m.Start(t)
	return m
}

func (m *member) must(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

func (m *member) file(path string) string {
	m.t.Helper()
	text, err := os.ReadFile(path)
	m.must(err)
	return string(text)
}

func (m *member) pid() int {
	pid, err := strconv.Atoi(strings.TrimSpace(m.file(m.pidFile)))
	m.must(err)
	return pid
}

// call makes a request. `header` has names and values in turn.
func (m *member) call(method, path, body string, header ...string) (int, string) {
	m.t.Helper()
	r, err := http.NewRequest(method, m.Endpoint+path, strings.NewReader(body))
	m.must(err)
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	response, err := (&http.Client{Timeout: patience}).Do(r)
	m.must(err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	m.must(err)
	return response.StatusCode, string(text)
}

func (m *member) expect(status int, method, path, body string, header ...string) string {
	m.t.Helper()
	got, text := m.call(method, path, body, header...)
	if got != status {
		m.t.Fatalf("%s %s: expected %d, got %d %.200s", method, path, status, got, text)
	}
	return text
}

// enable creates root, whose password is its name, and switches authentication on.
func (m *member) enable() {
	m.expect(200, "POST", "/v3/auth/user/add", `{"name":"root","password":"root"}`)
	m.expect(200, "POST", "/v3/auth/user/grant", `{"user":"root","role":"root"}`)
	m.expect(200, "POST", "/v3/auth/enable", `{}`)
}

func (m *member) restart(flags ...string) {
	m.t.Helper()
	m.Stop(m.t)
	m.Flags = flags
	m.Start(m.t)
}

func (m *member) logIn(name, password string) []string {
	var login struct{ Token string }
	text := m.expect(200, "POST", "/v3/auth/authenticate", fmt.Sprintf(`{"name":%q,"password":%q}`, name, password))
	m.must(json.Unmarshal([]byte(text), &login))
	return []string{"Authorization", login.Token}
}

func basic(login string) []string {
	return []string{"Authorization", "Basic " + base64.StdEncoding.EncodeToString([]byte(login))}
}

func (m *member) logged(text string) int { return strings.Count(m.file(m.LogPath()), text) }

func TestV2NeedsRootUnlessAFlagAllowsAnonymousClients(t *testing.T) {
	for _, order := range []string{"keys first", "users first"} {
		t.Run(order, func(t *testing.T) {
			m := alone(t, "")
			if order == "keys first" {
				m.expect(201, "PUT", "/v2/keys/early", "value=1")
			}
			m.enable()
			m.expect(201, "PUT", "/v2/keys/a", "value=1", basic("root:root")...)
			closed := func() {
				m.expect(401, "PUT", "/v2/keys/_hidden/1", "value=1")
				for _, path := range []string{"/v2/keys/a", "/v2/stats/self", "/v2/auth/users", "/v2/auth/enable"} {
					if text := m.expect(401, "GET", path, ""); !strings.Contains(text, "--v2-allow-anonymous") {
						t.Errorf("%s: the refusal does not name the flag: %s", path, text)
					}
				}
			}
			closed()
			m.restart()
			closed()
			if order == "keys first" {
				return
			}
			m.restart("--enable-v2")
			closed()
			m.restart("--v2-allow-anonymous")
			m.expect(200, "PUT", "/v2/keys/a", "value=2")
			m.expect(401, "GET", "/v2/members", "")
			m.restart()
			closed()
		})
	}
}

func TestEveryFailedLoginIsLoggedAndOnlyRootSetsTheLevel(t *testing.T) {
	m := alone(t, "")
	m.enable()
	m.expect(401, "PUT", "/config/local/log", `{"Level":"fatal"}`)
	m.expect(204, "PUT", "/config/local/log", `{"Level":"warn"}`, basic("root:root")...)
	refused := func(method, path, body string, header ...string) {
		t.Helper()
		const line = "invalid authentication was requested"
		before := m.logged(line)
		if status, _ := m.call(method, path, body, header...); status < 400 {
			t.Errorf("%s: %d", path, status)
		}
		eventually(t, "a line in the log for "+path, func() bool { return m.logged(line) > before })
	}
	for _, name := range []string{"root", "nobody"} {
		refused("POST", "/v3/auth/authenticate", `{"name":"`+name+`","password":"wrong"}`)
		refused("PUT", "/config/local/log", `{"Level":"fatal"}`, basic(name+":wrong")...)
		refused("GET", "/v2/members", "", basic(name+":wrong")...)
	}
	m.expect(201, "PUT", "/v2/auth/users/root", `{"user":"root","password":"root"}`, basic("root:root")...)
	m.expect(200, "PUT", "/v2/auth/enable", "", basic("root:root")...)
	refused("GET", "/v2/keys/a", "", basic("root:wrong")...)
	refused("GET", "/v2/keys/a", "", basic("nobody:wrong")...)
}

func TestASignedTokenEndsWithItsPasswordAndItsUser(t *testing.T) {
	key := filepath.Join(t.TempDir(), "key")
	if err := os.WriteFile(key, []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	m := alone(t, "", "--auth-token=jwt,sign-method=HS256,priv-key="+key)
	m.enable()
	root := m.logIn("root", "root")
	// Other changes leave the token valid for administration, as in etcd.
	m.expect(200, "POST", "/v3/auth/user/add", `{"name":"ann","password":"ann"}`, root...)
	ann := m.logIn("ann", "ann")
	m.expect(200, "POST", "/v3/auth/user/delete", `{"name":"ann"}`, root...)
	m.expect(400, "POST", "/v3/lease/grant", `{"TTL":60}`, ann...)
	m.expect(200, "POST", "/v3/auth/user/add", `{"name":"ann","password":"ann"}`, root...)
	m.expect(400, "POST", "/v3/lease/grant", `{"TTL":60}`, ann...)

	m.expect(200, "POST", "/v3/auth/user/changepw", `{"name":"root","password":"new"}`, root...)
	m.restart(m.Flags...)
	m.expect(400, "POST", "/v3/maintenance/snapshot", `{}`, root...)
	m.expect(400, "POST", "/v3/auth/user/changepw", `{"name":"root","password":"mine"}`, root...)
	m.expect(401, "GET", "/v2/members", "", "Token", root[1])
	m.expect(200, "POST", "/v3/maintenance/snapshot", `{}`, m.logIn("root", "new")...)
}
