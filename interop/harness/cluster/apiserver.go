package cluster

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"quorate/interop/harness/ports"
)

// APIServer is a kube-apiserver whose store is a cluster. QUORATE_APISERVER is the path of its program.
type APIServer struct {
	cluster         *Cluster
	dir, url, token string
	process         *exec.Cmd
	client          *http.Client
}

// StartAPIServer starts a kube-apiserver, and waits until it serves.
func (c *Cluster) StartAPIServer() *APIServer {
	c.t.Helper()
	dir, err := os.MkdirTemp(c.dir, "apiserver-")
	c.Must(err)
	a := &APIServer{cluster: c, dir: dir, token: rand.Text(), url: strings.Replace(ports.FreeURL(c.t), "http:", "https:", 1)}
	a.Start()
	return a
}

// Start starts the process, and waits until it serves.
func (a *APIServer) Start() {
	c := a.cluster
	c.t.Helper()
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	c.Must(err)
	keyFile, tokenFile := filepath.Join(a.dir, "accounts.key"), filepath.Join(a.dir, "tokens.csv")
	c.Must(os.WriteFile(keyFile, pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)}), 0o600))
	c.Must(os.WriteFile(tokenFile, []byte(a.token+",test,test,system:masters\n"), 0o600))
	var endpoints []string
	for _, m := range c.Members {
		endpoints = append(endpoints, m.ClientURL)
	}
	a.process = exec.Command(Program(c.t, "QUORATE_APISERVER"), "--etcd-servers="+strings.Join(endpoints, ","), "--bind-address=127.0.0.1",
		"--secure-port="+a.url[strings.LastIndex(a.url, ":")+1:], "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none",
		"--cert-dir="+a.dir, "--token-auth-file="+tokenFile, "--service-cluster-ip-range=10.0.0.0/24", "--service-account-issuer="+a.url,
		"--service-account-key-file="+keyFile, "--service-account-signing-key-file="+keyFile)
	c.Beside(a.process)
	roots := x509.NewCertPool()
	a.client = &http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, MaxIdleConnsPerHost: 16}}
	for deadline := time.Now().Add(3 * time.Minute); ; time.Sleep(500 * time.Millisecond) {
		// The server makes this file when it starts.
		certificate, _ := os.ReadFile(filepath.Join(a.dir, "apiserver.crt"))
		roots.AppendCertsFromPEM(certificate)
		if err := a.CreateConfigMap(); err == nil {
			return
		} else if time.Now().After(deadline) {
			c.t.Fatalf("kube-apiserver does not serve: %v", err)
		}
	}
}

// Kill sends SIGKILL and waits for the end.
func (a *APIServer) Kill() {
	a.process.Process.Kill()
	a.process.Wait()
}

// Call makes a request about a resource of the namespace `default`, and returns the response.
func (a *APIServer) Call(method, resource, body string) ([]byte, error) {
	return a.CallPath(method, "/api/v1/namespaces/default/"+resource, body)
}

// CallPath makes a request to any path, and returns the response.
func (a *APIServer) CallPath(method, path, body string) ([]byte, error) {
	request, err := http.NewRequest(method, a.url+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	request.Header = http.Header{"Authorization": {"Bearer " + a.token}, "Content-Type": {"application/json"}}
	response, err := a.client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if response.StatusCode/100 != 2 {
		return nil, fmt.Errorf("%s: %s", response.Status, text)
	}
	return text, err
}

// CreateConfigMap creates an empty ConfigMap with a new name.
func (a *APIServer) CreateConfigMap() error {
	_, err := a.Call("POST", "configmaps", `{"metadata":{"name":"`+strings.ToLower(rand.Text())+`"}}`)
	return err
}
