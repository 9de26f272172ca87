package compare

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"

	"quorate/interop/harness/ports"
)

// authority signs the certificates of a test.
type authority struct {
	t      *testing.T
	dir    string
	key    *ecdsa.PrivateKey
	own    *x509.Certificate
	serial int64
}

func newAuthority(t *testing.T) *authority {
	t.Helper()
	a := &authority{t: t, dir: t.TempDir()}
	a.own = &x509.Certificate{
		Subject: pkix.Name{CommonName: "authority"}, IsCA: true, BasicConstraintsValid: true,
		KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign, SubjectKeyId: []byte("authority"),
	}
	a.certificate("authority", a.own)
	return a
}

// certificate writes NAME.crt and NAME.key. The first certificate signs itself, and then the others.
func (a *authority) certificate(name string, template *x509.Certificate) tls.Certificate {
	a.t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	a.must(err)
	a.serial++
	template.SerialNumber = big.NewInt(a.serial)
	template.NotBefore, template.NotAfter = time.Now().Add(-time.Hour), time.Now().Add(time.Hour)
	if a.key == nil {
		a.key = key
	}
	signed, err := x509.CreateCertificate(rand.Reader, template, a.own, &key.PublicKey, a.key)
	a.must(err)
	private, err := x509.MarshalPKCS8PrivateKey(key)
	a.must(err)
	a.must(os.WriteFile(a.file(name+".crt"), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: signed}), 0o600))
	a.must(os.WriteFile(a.file(name+".key"), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private}), 0o600))
	if template == a.own {
		a.own, err = x509.ParseCertificate(signed)
		a.must(err)
	}
	return tls.Certificate{Certificate: [][]byte{signed}, PrivateKey: key}
}

// client returns a certificate for a client with this common name.
func (a *authority) client(name string) tls.Certificate {
	return a.certificate("client-"+name, &x509.Certificate{Subject: pkix.Name{CommonName: name, Organization: []string{"test"}},
		KeyUsage: x509.KeyUsageDigitalSignature, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
}

// revoked writes a list of revoked certificates.
func (a *authority) revoked(which tls.Certificate) string {
	certificate, err := x509.ParseCertificate(which.Certificate[0])
	a.must(err)
	list, err := x509.CreateRevocationList(rand.Reader, &x509.RevocationList{
		Number: big.NewInt(1), ThisUpdate: time.Now().Add(-time.Hour), NextUpdate: time.Now().Add(time.Hour),
		RevokedCertificateEntries: []x509.RevocationListEntry{{SerialNumber: certificate.SerialNumber, RevocationTime: time.Now()}},
	}, a.own, a.key)
	a.must(err)
	a.must(os.WriteFile(a.file("revoked.crl"), list, 0o600))
	return a.file("revoked.crl")
}

func (a *authority) file(name string) string { return filepath.Join(a.dir, name) }

func (a *authority) must(err error) {
	a.t.Helper()
	if err != nil {
		a.t.Fatal(err)
	}
}

// settings returns the settings of a client that uses this certificate.
func (a *authority) settings(own tls.Certificate) *tls.Config {
	roots := x509.NewCertPool()
	roots.AddCert(a.own)
	return &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{own}, MinVersion: tls.VersionTLS12}
}

// errNoTLS means that a server has refused the flags for TLS. A server without TLS may do nothing else with them.
var errNoTLS = errors.New("this server has no TLS")

// startWithCertificates starts a server that demands certificates of clients. `separate` gives the gateway its own address.
// The target has a connection for each client certificate.
func (a *authority) startWithCertificates(name, variable string, separate bool, clients []tls.Certificate, flags ...string) (*Target, error) {
	a.t.Helper()
	url := strings.Replace(ports.FreeURL(a.t), "http:", "https:", 1)
	web, peer := url, ports.FreeURL(a.t)
	if separate {
		web = strings.Replace(ports.FreeURL(a.t), "http:", "https:", 1)
		flags = append(flags, "--listen-client-http-urls", web)
	}
	log := a.file(name + ".log")
	written, err := os.Create(log)
	a.must(err)
	defer written.Close()
	process := exec.Command(os.Getenv(variable), append([]string{
		"--name", "m1", "--data-dir", a.file(name + ".etcd"), "--listen-client-urls", url, "--advertise-client-urls", advertisedClient,
		"--listen-peer-urls", peer, "--initial-advertise-peer-urls", advertisedPeer, "--initial-cluster", "m1=" + advertisedPeer, "--unsafe-no-fsync", cheapPasswords,
		"--cert-file", a.file("server.crt"), "--key-file", a.file("server.key"), "--trusted-ca-file", a.file("authority.crt"), "--client-cert-auth",
	}, flags...)...)
	process.Stdout, process.Stderr = written, written
	a.must(process.Start())
	ended := make(chan struct{})
	go func() {
		process.Wait()
		close(ended)
	}()
	a.t.Cleanup(func() {
		process.Process.Kill()
		<-ended
	})
	target := newTarget(name)
	for _, own := range clients {
		conn, err := grpc.NewClient(strings.TrimPrefix(url, "https://"), grpc.WithTransportCredentials(credentials.NewTLS(a.settings(own))))
		a.must(err)
		a.t.Cleanup(func() { conn.Close() })
		target.Conns = append(target.Conns, conn)
		client := &http.Client{Transport: &http.Transport{TLSClientConfig: a.settings(own)}}
		target.gateways = append(target.gateways, gateway{web, client})
	}
	for deadline := time.Now().Add(patience); ; time.Sleep(20 * time.Millisecond) {
		read := ask(get("any", ""))
		response := target.Ask(&read)
		select {
		case <-ended:
			said, _ := os.ReadFile(log)
			if strings.Contains(string(said), "--cert-file") || strings.Contains(string(said), "cert-file") {
				return nil, errNoTLS
			}
			a.t.Fatalf("%s has ended:\n%s", name, said)
		default:
		}
		if response.Code == codes.OK {
			return target, nil
		}
		if time.Now().After(deadline) {
			a.t.Fatalf("%s does not respond: %s", name, response.String())
		}
	}
}

// startBoth starts both servers. It returns false if quorate has no TLS.
func (a *authority) startBoth(separate bool, clients []tls.Certificate, flags ...string) (Pair, bool) {
	a.t.Helper()
	theirs, err := a.startWithCertificates("etcd", "QUORATE_ETCD37", separate, clients, flags...)
	a.must(err)
	ours, err := a.startWithCertificates("quorate", "QUORATE_SERVER", separate, clients, flags...)
	if errors.Is(err, errNoTLS) {
		a.t.Log("quorate has refused to start with the flags for TLS")
		return Pair{}, false
	}
	return Pair{theirs, ours}, true
}

// The server's own certificate has the common name `root`, as it does in many clusters.
func (a *authority) server() {
	a.certificate("server", &x509.Certificate{Subject: pkix.Name{CommonName: "root"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, KeyUsage: x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}})
}

// A client without a token has the name in its certificate. But a call through the gateway arrives with the certificate of
// the server, so it may not count (GHSA-h6xx-pmxh-3wgp).
//
// Seeded bug: the-gateway-is-root.
func TestNamesInCertificates(t *testing.T) {
	t.Parallel()
	a := newAuthority(t)
	a.server()
	const byRoot, byAnn, byStranger, byNameless = 0, 1, 2, 3
	pair, ok := a.startBoth(false, []tls.Certificate{a.client("root"), a.client("ann"), a.client("stranger"), a.client("")})
	if !ok {
		return
	}
	tally := newTally()
	compareList(t, pair, listAuthSetup(), tally)
	requests := asks(get("a", ""), get("b", ""), put("e", "x"), users, seeUser("ann"), remaining(1), leases)
	requests = append(requests, keepAlive(1), watch(on("a", ""), on("b", ""), on("b", "\x00")))
	for client := range pair[0].Conns {
		for _, r := range requests {
			compareList(t, pair, []Request{r.at(client), r.at(client).by("ann"), r.at(client).by("eve"), r.at(client).with("token", "x")}, tally)
			if r.Method != watchMethod {
				compareList(t, pair, []Request{r.at(client).throughGateway(), r.at(client).by("ann").throughGateway()}, tally)
			}
		}
	}
	for _, c := range []struct {
		request  Request
		expected verdict
	}{
		{ask(get("a", "")).at(byRoot), allowed},
		{ask(get("b", "")).at(byAnn), allowed},
		{ask(get("a", "")).at(byAnn), denied},
		{ask(get("b", "")).at(byStranger), denied},
		// Without a name in its certificate, the client could only be mistaken for the server.
		{ask(get("b", "")).at(byNameless).throughGateway(), unnamed},
		{ask(put("b", "")).at(byNameless).throughGateway(), unnamed},
		{ask(users).at(byNameless).throughGateway(), unnamed},
	} {
		if response := pair[1].Ask(&c.request); response.Text != string(c.expected) {
			t.Errorf("%s\nexpected %q\nquorate  %s", c.request.String(), string(c.expected), response.String())
		}
	}
}

// A revoked certificate must be refused by each address for clients, also if the gateway has its own (GHSA-3wh4-j44w-pg92).
//
// Seeded bug: revocations-only-at-the-gateway.
func TestRevokedCertificates(t *testing.T) {
	t.Parallel()
	for _, separate := range []bool{false, true} {
		t.Run(fmt.Sprint("own address for the gateway ", separate), func(t *testing.T) {
			a := newAuthority(t)
			a.server()
			good, bad := a.client("good"), a.client("bad")
			pair, ok := a.startBoth(separate, []tls.Certificate{good, bad}, "--client-crl-file", a.revoked(bad))
			if !ok {
				return
			}
			for _, target := range pair {
				for client, expected := range []bool{true, false} {
					read := ask(get("a", "")).at(client)
					if response := target.Ask(&read); (response.Code == codes.OK) != expected || (!expected && response.Code != codes.Unavailable) {
						t.Errorf("%s, a good certificate %t: %s", target.Name, expected, response.String())
					}
					ctx, cancel := context.WithTimeout(context.Background(), patience)
					asked, err := http.NewRequestWithContext(ctx, http.MethodGet, target.gateways[client].url+"/health", nil)
					a.must(err)
					resp, err := target.gateways[client].client.Do(asked)
					if (err == nil) != expected {
						t.Errorf("%s, a good certificate %t: %v", target.Name, expected, err)
					}
					if err == nil {
						resp.Body.Close()
					}
					cancel()
				}
			}
		})
	}
}
