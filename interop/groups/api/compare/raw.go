package compare

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strconv"

	"golang.org/x/net/http2"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// plainHTTP2 speaks HTTP/2 without TLS, for calls that Go's gRPC client does not allow.
var plainHTTP2 = &http.Client{Transport: &http2.Transport{AllowHTTP: true, DialTLSContext: dialPlain}}

func dialPlain(ctx context.Context, network, address string, _ *tls.Config) (net.Conn, error) {
	var dialer net.Dialer
	return dialer.DialContext(ctx, network, address)
}

// badVersion returns a call whose client version is not valid UTF-8.
func badVersion(message proto.Message) Request {
	r := ask(message)
	r.Title = "as a client of version 3.\\xff: "
	r.Talk = func(t *Target, r *Request) Response {
		return t.askRaw(r, t.Conns[r.At].Target(), http.Header{"Client-Api-Version": {"3.\xff"}})
	}
	return r
}

// resetByServer is the response to a call whose stream was reset by the server.
const resetByServer = `Canceled: "the server has reset the stream"`

// askRaw makes a call with the given headers, and returns only its status.
func (t *Target) askRaw(r *Request, address string, header http.Header) Response {
	var response Response
	ctx, cancel := t.context(r)
	defer cancel()
	code, text, err := rawCall(ctx, address, r.Method, t.own(r.Messages[0]), header)
	var reset http2.StreamError
	switch {
	case errors.As(err, &reset) && reset.Code == http2.ErrCodeCancel:
		response.Code, response.Text = codes.Canceled, "the server has reset the stream"
	case err != nil:
		response.fail(err)
	default:
		response.Code, response.Text = code, text
	}
	return response
}

// rawCall makes a unary call, and returns the status at its end.
func rawCall(ctx context.Context, address, method string, message proto.Message, header http.Header) (codes.Code, string, error) {
	body, err := proto.Marshal(message)
	if err != nil {
		return 0, "", err
	}
	framed := binary.BigEndian.AppendUint32([]byte{0}, uint32(len(body)))
	asked, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+address+method, bytes.NewReader(append(framed, body...)))
	if err != nil {
		return 0, "", err
	}
	asked.Header = header
	asked.Header.Set("Content-Type", "application/grpc")
	asked.Header.Set("TE", "trailers")
	resp, err := plainHTTP2.Do(asked)
	if err != nil {
		return 0, "", err
	}
	defer resp.Body.Close()
	if _, err := io.Copy(io.Discard, resp.Body); err != nil {
		return 0, "", err
	}
	status, text := resp.Trailer.Get("Grpc-Status"), resp.Trailer.Get("Grpc-Message")
	if status == "" {
		status, text = resp.Header.Get("Grpc-Status"), resp.Header.Get("Grpc-Message")
	}
	code, err := strconv.Atoi(status)
	if err != nil {
		return 0, "", fmt.Errorf("no status in a response of HTTP status %s", resp.Status)
	}
	if plain, err := url.PathUnescape(text); err == nil {
		text = plain
	}
	return codes.Code(code), text, nil
}
