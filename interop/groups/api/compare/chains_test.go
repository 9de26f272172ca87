package compare

import (
	"bufio"
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	crand "crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"math/big"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"
)

const (
	chainsShort, chainsFull = 500, 10_000
	// chainsEach is the number of chains that one pair of servers judges. The servers send the names of all trusted
	// certificates to each client, and these must fit into 64 KiB.
	chainsEach = 500
	// acceptedMin and refusedMin are the fewest chains in a hundred with this verdict. Otherwise the generator is of no use.
	acceptedMin, refusedMin = 15, 30
	// refusalGap keeps the refusals below a hundred in a second. Beyond that, etcd leaves most of them out of its log.
	refusalGap = 12 * time.Millisecond
)

// chain is what a client sends, and the certificates that the servers trust besides.
type chain struct {
	own     tls.Certificate
	trusted [][]byte
	story   []string
}

// smith makes certificates with random contents.
type smith struct {
	rng  *rand.Rand
	keys []crypto.Signer
	made int64
}

func newSmith(t *testing.T, seed uint64) *smith {
	t.Helper()
	s := &smith{rng: rand.New(rand.NewPCG(seed, 1))}
	for _, curve := range []elliptic.Curve{elliptic.P256(), elliptic.P256(), elliptic.P256(), elliptic.P256(), elliptic.P384(), elliptic.P521()} {
		key, err := ecdsa.GenerateKey(curve, crand.Reader)
		if err != nil {
			t.Fatal(err)
		}
		s.keys = append(s.keys, key)
	}
	_, signing, err := ed25519.GenerateKey(crand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	long, err := rsa.GenerateKey(crand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	s.keys = append(s.keys, signing, long)
	return s
}

func (s *smith) percent(odds int) bool { return s.rng.IntN(100) < odds }

func drawn[T any](s *smith, from ...T) T { return from[s.rng.IntN(len(from))] }

// holder has a name and a key, and may have several certificates.
type holder struct {
	name string
	key  crypto.Signer
}

func extension(critical bool, value any, id ...int) pkix.Extension {
	encoded, err := asn1.Marshal(value)
	if err != nil {
		panic(err) // the values are ours
	}
	return pkix.Extension{Id: append([]int{2, 5, 29}, id...), Critical: critical, Value: encoded}
}

// template draws the contents of a certificate. Most are as they should be.
func (s *smith) template(isAuthority bool) *x509.Certificate {
	s.made++
	t := &x509.Certificate{SerialNumber: big.NewInt(s.made), NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(24 * time.Hour)}
	if s.percent(4) {
		t.NotAfter = time.Now().Add(-time.Minute)
	} else if s.percent(2) {
		t.NotBefore = time.Now().Add(time.Hour)
	}
	if isAuthority != s.percent(4) {
		t.IsCA, t.BasicConstraintsValid = true, true
		t.KeyUsage = drawn(s, 0, x509.KeyUsageCertSign, x509.KeyUsageCertSign|x509.KeyUsageCRLSign)
		if s.percent(25) {
			t.MaxPathLen = s.rng.IntN(3)
			t.MaxPathLenZero = t.MaxPathLen == 0
		}
	}
	if s.percent(4) {
		t.KeyUsage = x509.KeyUsageDigitalSignature
	}
	if s.percent(25) {
		client, server := x509.ExtKeyUsageClientAuth, x509.ExtKeyUsageServerAuth
		t.ExtKeyUsage = drawn(s, []x509.ExtKeyUsage{client}, []x509.ExtKeyUsage{client, server}, []x509.ExtKeyUsage{x509.ExtKeyUsageAny},
			[]x509.ExtKeyUsage{server}, []x509.ExtKeyUsage{x509.ExtKeyUsageCodeSigning, client})
	}
	if s.percent(3) {
		t.ExtraExtensions = append(t.ExtraExtensions, extension(s.percent(50), "unknown", 99))
	}
	if isAuthority && s.percent(15) {
		s.constrain(t)
	}
	// Two policies, and sometimes the demand for a common one after some certificates.
	if s.percent(25) {
		for _, last := range drawn(s, []int{3}, []int{4}, []int{3, 4}) {
			oid, err := x509.OIDFromInts([]uint64{1, 2, uint64(last)})
			if err != nil {
				panic(err) // the number is ours
			}
			t.Policies = append(t.Policies, oid)
		}
	}
	if isAuthority && s.percent(5) {
		demanded := struct {
			After int `asn1:"tag:0"`
		}{s.rng.IntN(3)}
		t.ExtraExtensions = append(t.ExtraExtensions, extension(true, demanded, 36))
	}
	return t
}

var domains = []string{"a.example", ".a.example", "b.a.example", "example", "b.example"}

func (s *smith) constrain(t *x509.Certificate) {
	t.PermittedDNSDomainsCritical = s.percent(80)
	_, ten, _ := net.ParseCIDR("10.0.0.0/8")
	_, six, _ := net.ParseCIDR("fd00::/16")
	for range 1 + s.rng.IntN(2) {
		switch s.rng.IntN(8) {
		case 0, 1:
			t.PermittedDNSDomains = append(t.PermittedDNSDomains, drawn(s, domains...))
		case 2:
			t.ExcludedDNSDomains = append(t.ExcludedDNSDomains, drawn(s, domains...))
		case 3:
			t.PermittedIPRanges = append(t.PermittedIPRanges, drawn(s, ten, six))
		case 4:
			t.ExcludedIPRanges = append(t.ExcludedIPRanges, ten)
		case 5:
			t.PermittedEmailAddresses = append(t.PermittedEmailAddresses, drawn(s, "a.example", "ann@a.example"))
		case 6:
			t.ExcludedEmailAddresses = append(t.ExcludedEmailAddresses, drawn(s, "a.example", "ann@a.example"))
		case 7:
			t.PermittedURIDomains = append(t.PermittedURIDomains, drawn(s, domains...))
		}
	}
}

// names draws the alternative names of a certificate.
func (s *smith) names(t *x509.Certificate) {
	for range s.rng.IntN(3) {
		switch s.rng.IntN(6) {
		case 0, 1, 2:
			t.DNSNames = append(t.DNSNames, drawn(s, "a.example", "x.a.example", "*.a.example", "x.b.a.example", "B.Example", "other"))
		case 3:
			t.IPAddresses = append(t.IPAddresses, drawn(s, net.IPv4(10, 1, 2, 3), net.IPv4(127, 0, 0, 1), net.ParseIP("fd00::1")))
		case 4:
			t.EmailAddresses = append(t.EmailAddresses, drawn(s, "ann@a.example", "ann@A.example", "bob@a.example", "ann@b.example"))
		case 5:
			address, err := url.Parse(drawn(s, "https://x.a.example/path", "spiffe://b.example/x", "urn:x:y", "https://10.0.0.1/"))
			if err != nil {
				panic(err) // the texts are ours
			}
			t.URIs = append(t.URIs, address)
		}
	}
}

func (s *smith) issue(t *testing.T, template *x509.Certificate, subject, issuer holder, story *[]string) []byte {
	t.Helper()
	template.Subject = pkix.Name{CommonName: subject.name}
	if s.percent(70) {
		template.SubjectKeyId = []byte(subject.name)
	}
	parent := &x509.Certificate{Subject: pkix.Name{CommonName: issuer.name}}
	if s.percent(70) {
		parent.SubjectKeyId = []byte(issuer.name)
	}
	signed, err := x509.CreateCertificate(crand.Reader, template, parent, subject.key.Public(), issuer.key)
	if err != nil {
		t.Fatal(err)
	}
	*story = append(*story, fmt.Sprintf("%s by %s: CA %t, path %d %t, usage %v, extended %v, until %s, names %v %v %v %v, only %v %v %v %v, not %v %v %v, policies %v, other %v",
		subject.name, issuer.name, template.IsCA, template.MaxPathLen, template.MaxPathLenZero, template.KeyUsage, template.ExtKeyUsage, template.NotAfter.Format(time.TimeOnly),
		template.DNSNames, template.IPAddresses, template.EmailAddresses, template.URIs, template.PermittedDNSDomains, template.PermittedIPRanges, template.PermittedEmailAddresses,
		template.PermittedURIDomains, template.ExcludedDNSDomains, template.ExcludedIPRanges, template.ExcludedEmailAddresses, template.Policies, template.ExtraExtensions))
	return signed
}

// chain makes some authorities that sign each other, a client's certificate, and a choice of what the client sends and of
// what the servers trust.
func (s *smith) chain(t *testing.T, number int) chain {
	t.Helper()
	var made chain
	authorities := make([]holder, 1+s.rng.IntN(4))
	for place := range authorities {
		authorities[place] = holder{fmt.Sprintf("%d-%c", number, 'a'+place), drawn(s, s.keys...)}
	}
	var signed [][]byte
	issue := func(subject, issuer holder) {
		template := s.template(true)
		if s.percent(10) {
			s.names(template)
		}
		signed = append(signed, s.issue(t, template, subject, issuer, &made.story))
	}
	for place, authority := range authorities {
		issue(authority, authorities[max(0, place-1)])
	}
	for range s.rng.IntN(3) {
		issue(drawn(s, authorities...), drawn(s, authorities...))
	}
	leaf := holder{fmt.Sprintf("%d-leaf", number), drawn(s, s.keys...)}
	template := s.template(false)
	s.names(template)
	own := s.issue(t, template, leaf, authorities[len(authorities)-1], &made.story)
	made.own = tls.Certificate{Certificate: [][]byte{own}, PrivateKey: leaf.key}
	made.trusted = append(made.trusted, signed[0])
	for _, one := range s.rng.Perm(len(signed)) {
		if s.percent(85) {
			made.own.Certificate = append(made.own.Certificate, signed[one])
		}
		if s.percent(5) {
			made.trusted = append(made.trusted, signed[one])
		}
	}
	if s.percent(3) {
		made.trusted = append(made.trusted, own)
	}
	return made
}

// connect makes a request with the client's chain. It returns what the client saw, and its address. Each number has an IP
// address of its own. A port alone would not identify the client in the server's log, because the system uses it again.
func (a *authority) connect(server string, number int, sent tls.Certificate) (seen, address string, err error) {
	settings := a.settings(sent)
	// Otherwise Go would send no certificate if the server does not name its issuer.
	settings.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &sent, nil }
	dialer := net.Dialer{Timeout: patience, LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 1, byte(number>>8), byte(number))}}
	conn, err := dialer.Dial("tcp", server)
	if err != nil {
		return "", "", err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(patience)); err != nil {
		return "", "", err
	}
	address = conn.LocalAddr().String()
	settings.ServerName = "127.0.0.1"
	secure := tls.Client(conn, settings)
	// In TLS 1.3 the client learns of a refusal with the first read. If the server has closed the connection already, the
	// request fails, but the alert can still be read.
	_, _ = io.WriteString(secure, "GET /version HTTP/1.1\r\nHost: x\r\n\r\n")
	response, err := http.ReadResponse(bufio.NewReader(secure), nil)
	if err != nil {
		return err.Error(), address, nil
	}
	response.Body.Close()
	return "accepted", address, nil
}

var (
	currentTime = regexp.MustCompile(`current time \S+`)
	// details are the parts of a text that differ between two refusals for the same reason.
	details = regexp.MustCompile(` \(possibly because of .*|: (now is|\d+ candidate|(DNS name|IP address|email address|URI) ).*`)
)

// refusals returns the reason of each refused connection in a server's log, by the client's address. It waits until the log
// has that many of them.
func refusals(t *testing.T, log string, wanted int) map[string]string {
	t.Helper()
	for began := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		content, err := os.ReadFile(log)
		if err != nil {
			t.Fatal(err)
		}
		found := map[string]string{}
		for line := range bytes.Lines(content) {
			var event struct {
				Message string `json:"msg"`
				Address string `json:"remote-addr"`
				Error   string `json:"error"`
			}
			if json.Unmarshal(line, &event) == nil && strings.HasPrefix(event.Message, "rejected connection") {
				found[event.Address] = currentTime.ReplaceAllString(event.Error, "now")
			}
		}
		if len(found) >= wanted || time.Since(began) > patience {
			return found
		}
	}
}

// Both servers judge random chains of certificates: authorities that have signed each other, with random limits, names and
// times. The verdict, the alert that the client gets, and the reason in the log must be the same.
func TestRandomChains(t *testing.T) {
	t.Parallel()
	total := chainsShort
	if full() {
		total = chainsFull
	}
	seed := uint64(number(t, "QUORATE_COMPARE_SEED", 1))
	s := newSmith(t, seed)
	reasons, accepted, differing := map[string]int{}, 0, 0
	for begun := 0; begun < total; begun += chainsEach {
		a := newAuthority(t)
		a.server()
		bundle, err := os.ReadFile(a.file("authority.crt"))
		a.must(err)
		chains := make([]chain, chainsEach)
		for number := range chains {
			chains[number] = s.chain(t, number)
			for _, trusted := range chains[number].trusted {
				bundle = append(bundle, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: trusted})...)
			}
		}
		a.must(os.WriteFile(a.file("bundle.crt"), bundle, 0o600))
		pair, ok := a.startBoth(false, []tls.Certificate{a.client("")}, "--trusted-ca-file", a.file("bundle.crt"))
		if !ok {
			return
		}
		seen, addresses, logs := [2][]string{}, [2][]string{}, [2]map[string]string{}
		for number, log := range []string{"etcd.log", "quorate.log"} {
			target, refused := pair[number], 0
			server := strings.TrimPrefix(target.gateways[0].url, "https://")
			for place, chain := range chains {
				next := time.Now().Add(refusalGap)
				what, address, err := a.connect(server, place, chain.own)
				a.must(err)
				seen[number], addresses[number] = append(seen[number], what), append(addresses[number], address)
				if what != "accepted" {
					refused++
					time.Sleep(time.Until(next))
				}
			}
			logs[number] = refusals(t, a.file(log), refused)
		}
		for number, chain := range chains {
			theirs, ours := logs[0][addresses[0][number]], logs[1][addresses[1][number]]
			if seen[0][number] == "accepted" {
				accepted++
			}
			reasons[details.ReplaceAllString(theirs, "")]++
			if seen[0][number] != seen[1][number] || theirs != ours {
				differing++
				if differing <= 5 {
					t.Errorf("chain %d sends %d certificates, and %d are trusted\n  %s\netcd     %s; %s\nquorate  %s; %s", number, len(chain.own.Certificate),
						len(chain.trusted), strings.Join(chain.story, "\n  "), seen[0][number], theirs, seen[1][number], ours)
				}
			}
		}
	}
	if differing > 0 {
		t.Errorf("%d of %d chains were judged differently", differing, total)
	}
	if accepted*100 < acceptedMin*total || (total-accepted)*100 < refusedMin*total {
		t.Errorf("%d of %d chains were accepted: the generator is one-sided", accepted, total)
	}
	t.Logf("seed %d: %d chains, %d accepted", seed, total, accepted)
	for reason, count := range reasons {
		if reason != "" {
			t.Logf("%5d %s", count, reason)
		}
	}
}
