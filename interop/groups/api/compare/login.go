package compare

import (
	"cmp"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"hash"
	"regexp"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// Limits for the tests of tokens that expire. etcd looks for expired simple tokens once a second.
const (
	tokenTTLSecs    = 4
	tokenExpirySecs = tokenTTLSecs + 3
)

// login authenticates a user, and stores the token of each server under a name for later requests (Request.As).
func login(name, user, password string) Request {
	r := ask(&etcdserverpb.AuthenticateRequest{Name: user, Password: password})
	r.Title = "for " + name + ": "
	r.Learn = func(t *Target, response proto.Message) {
		t.tokens[name] = response.(*etcdserverpb.AuthenticateResponse).Token
	}
	return r
}

// changed alters the login's token before it is sent.
func (r Request) changed(title string, change func(token string) string) Request {
	r.Title, r.Token = r.Title+"with "+title+": ", change
	return r
}

// token returns the header and the token that a request is sent with.
func (t *Target) token(r *Request) (header, token string, ok bool) {
	token, ok = t.tokens[r.As]
	if ok && r.Token != nil {
		token = r.Token(token)
	}
	return cmp.Or(r.TokenIn, "token"), token, ok
}

var simpleToken = regexp.MustCompile(`^[a-zA-Z]{16}\.[0-9]+$`)

// tokenContent returns everything in a token that is equal for both servers.
func tokenContent(token string) string {
	if simpleToken.MatchString(token) {
		return "16 letters and an index"
	}
	parts := strings.Split(token, ".")
	if len(parts) != 3 {
		return token
	}
	var content []string
	for _, part := range parts[:2] {
		var fields map[string]any
		text, err := base64.RawURLEncoding.DecodeString(part)
		if err != nil || json.Unmarshal(text, &fields) != nil {
			return token
		}
		if end, ok := fields["exp"].(float64); ok {
			fields["exp"] = fmt.Sprintf("later %t", int64(end) > time.Now().Unix())
		}
		// This claim ends a token with its password. etcd does not have it.
		delete(fields, "quorate_login")
		content = append(content, fmt.Sprint(fields))
	}
	return fmt.Sprintf("%s signed with %d characters", strings.Join(content, " "), len(parts[2]))
}

// secret is the key of the servers whose tokens are JWTs.
const secret = "known to both servers"

// signed returns a JWT that the test itself has signed.
func signed(algorithm, key string, claims map[string]any) string {
	encoded := func(value any) string {
		text, err := json.Marshal(value)
		if err != nil {
			panic(err)
		}
		return base64.RawURLEncoding.EncodeToString(text)
	}
	content := encoded(map[string]any{"alg": algorithm, "typ": "JWT"}) + "." + encoded(claims)
	var digest hash.Hash
	switch algorithm {
	case "HS256":
		digest = hmac.New(sha256.New, []byte(key))
	case "HS512":
		digest = hmac.New(sha512.New, []byte(key))
	default:
		return content + "."
	}
	digest.Write([]byte(content))
	return content + "." + base64.RawURLEncoding.EncodeToString(digest.Sum(nil))
}

// claiming sends the request with a token that the test has signed. The claims may depend on the revision of the users
// and roles.
func claiming(title, algorithm, key string, claims func(revision uint64) map[string]any, r Request) Request {
	r.Title = "with a token " + title + ": "
	r.Talk = func(t *Target, r *Request) Response {
		status := ask(&etcdserverpb.AuthStatusRequest{})
		response := t.Ask(&status)
		known, ok := response.Last.(*etcdserverpb.AuthStatusResponse)
		if !ok {
			return response
		}
		plain := *r
		plain.Talk, plain.Headers = nil, append(slices.Clone(r.Headers), "token", signed(algorithm, key, claims(known.AuthRevision)))
		return t.Ask(&plain)
	}
	return r
}
