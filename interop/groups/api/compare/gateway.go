package compare

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// gateway is a URL with a client for it.
type gateway struct {
	url    string
	client *http.Client
}

// plainHTTP keeps its connections, so that a request is about as fast as a call.
var plainHTTP = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 16}}

func (t *Target) gatewayAt(member int) gateway {
	if len(t.gateways) > 0 {
		return t.gateways[member]
	}
	return gateway{"http://" + t.Conns[member].Target(), plainHTTP}
}

// throughGateway sends the request as JSON, with the token in the header `Authorization`. Of a stream, only the first
// response is read.
func (r Request) throughGateway() Request {
	r.Talk, r.Title = talkGateway, "through the gateway "+r.Title
	return r
}

// gatewayPath returns the gateway's path for a method, which etcd's protocol files define.
func gatewayPath(method protoreflect.MethodDescriptor) (path string) {
	method.Options().ProtoReflect().Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		if field.FullName() == "google.api.http" {
			rule := value.Message()
			path = rule.Get(rule.Descriptor().Fields().ByName("post")).String()
		}
		return path == ""
	})
	if path == "" {
		panic("the gateway has no path for " + string(method.FullName()))
	}
	return path
}

func talkGateway(t *Target, r *Request) Response {
	var response Response
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	body, err := protojson.MarshalOptions{UseProtoNames: true}.Marshal(t.own(r.Messages[0]))
	if err != nil {
		panic(err)
	}
	described := describe(r.Method)
	server := t.gatewayAt(r.At)
	asked, err := http.NewRequestWithContext(ctx, http.MethodPost, server.url+gatewayPath(described), bytes.NewReader(body))
	if err != nil {
		panic(err)
	}
	// Browsers and curl send this header, too.
	asked.Header.Set("Accept", "*/*")
	if header, token, ok := t.token(r); ok {
		if r.TokenIn == "" {
			header = "Authorization"
		}
		asked.Header.Set(header, token)
	}
	for number := 0; number < len(r.Headers); number += 2 {
		asked.Header.Set(r.Headers[number], r.Headers[number+1])
	}
	resp, err := server.client.Do(asked)
	if err != nil {
		response.fail(err)
		return response
	}
	defer resp.Body.Close()
	text, err := readResponse(resp.Body, described.IsStreamingServer())
	if err != nil {
		response.fail(err)
		return response
	}
	response.Lines = append(response.Lines, fmt.Sprint("HTTP ", resp.StatusCode))
	if described.IsStreamingServer() {
		var line struct{ Result, Error json.RawMessage }
		if err := json.Unmarshal(text, &line); err == nil && line.Result != nil {
			text = line.Result
		} else if line.Error != nil {
			text = line.Error
		}
	}
	var failed struct {
		Code    codes.Code
		Message string
	}
	if json.Unmarshal(text, &failed) == nil && failed.Code != codes.OK {
		response.Code, response.Text = failed.Code, failed.Message
		return response
	}
	reply := responseOf(described)
	if err := protojson.Unmarshal(text, reply); err != nil {
		response.Code, response.Text = codes.Internal, fmt.Sprintf("no JSON of a %s: %q", described.Output().Name(), text)
		return response
	}
	if r.Learn != nil {
		r.Learn(t, reply)
	}
	response.add(t, reply)
	return response
}

// readResponse reads the first line of a stream, or everything.
func readResponse(body io.Reader, stream bool) ([]byte, error) {
	if stream {
		return bufio.NewReader(body).ReadBytes('\n')
	}
	return io.ReadAll(body)
}
