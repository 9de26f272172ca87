package compare

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// patience is the time limit for a response. A server without a quorum gives up after seven seconds.
const patience = 15 * time.Second

// Response is the result of a request.
type Response struct {
	Code codes.Code
	Text string
	// Lines are the messages of the response, in the form in which they are compared.
	Lines []string
	// Reasons are error texts inside messages, for example why a watch was cancelled.
	Reasons []string
	// Errors and Asked belong to a request that consists of several calls.
	Errors []failure
	Asked  []string
	// Messages are the messages of which Lines were made.
	Messages []proto.Message
	// Took is the duration of the request.
	Took time.Duration
	// Last is the last message. The generator reads it.
	Last proto.Message
}

type failure struct {
	code codes.Code
	text string
}

// String returns everything that is compared.
func (a *Response) String() string {
	if a.Code == codes.OK {
		return strings.Join(a.Lines, "\n         ")
	}
	return strings.Join(append(append([]string{}, a.Lines...), fmt.Sprintf("%s: %q", a.Code, a.Text)), "\n         ")
}

func (a *Response) fail(err error) {
	a.Code, a.Text = status.Code(err), status.Convert(err).Message()
}

// add adds a message to the response.
func (a *Response) add(t *Target, message proto.Message) {
	a.Last = t.common(message)
	a.Lines, a.Messages = append(a.Lines, show(a.Last)), append(a.Messages, a.Last)
}

// describe returns the descriptor of a method.
func describe(method string) protoreflect.MethodDescriptor {
	name := protoreflect.FullName(strings.ReplaceAll(strings.TrimPrefix(method, "/"), "/", "."))
	found, err := protoregistry.GlobalFiles.FindDescriptorByName(name)
	if err != nil {
		panic(err)
	}
	return found.(protoreflect.MethodDescriptor)
}

// responseOf creates an empty response for a method.
func responseOf(described protoreflect.MethodDescriptor) proto.Message {
	kind, err := protoregistry.GlobalTypes.FindMessageByName(described.Output().FullName())
	if err != nil {
		panic(err)
	}
	return kind.New().Interface()
}

func (t *Target) context(r *Request) (context.Context, context.CancelFunc) {
	return t.contextOf(r, patience)
}

func (t *Target) contextOf(r *Request, limit time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	if header, token, ok := t.token(r); ok {
		ctx = metadata.AppendToOutgoingContext(ctx, header, token)
	}
	return metadata.AppendToOutgoingContext(ctx, r.Headers...), cancel
}

// Ask sends a request to one of the two targets.
func (t *Target) Ask(r *Request) Response {
	begun := time.Now()
	response := t.ask(r)
	response.Took = time.Since(begun)
	return response
}

func (t *Target) ask(r *Request) Response {
	if r.Talk != nil {
		return r.Talk(t, r)
	}
	ctx, cancel := t.context(r)
	defer cancel()
	described := describe(r.Method)
	if described.IsStreamingServer() {
		return t.collect(ctx, r, -1)
	}
	var response Response
	reply := responseOf(described)
	if err := t.Conns[r.At].Invoke(ctx, r.Method, t.own(r.Messages[0]), reply); err != nil {
		response.fail(err)
		return response
	}
	if r.Learn != nil {
		r.Learn(t, reply)
	}
	response.add(t, reply)
	return response
}

// open starts a streaming call.
func (t *Target) open(ctx context.Context, r *Request) (grpc.ClientStream, error) {
	described := describe(r.Method)
	kind := &grpc.StreamDesc{ServerStreams: true, ClientStreams: described.IsStreamingClient()}
	return t.Conns[r.At].NewStream(ctx, kind, r.Method)
}

// collect reads up to `count` messages from a stream, or all if `count` is negative.
func (t *Target) collect(ctx context.Context, r *Request, count int) Response {
	var response Response
	stream, err := t.open(ctx, r)
	if err == nil {
		for _, message := range r.Messages {
			if err = stream.SendMsg(t.own(message)); err != nil {
				break
			}
		}
		stream.CloseSend()
	}
	for number := 0; number != count; number++ {
		reply := responseOf(describe(r.Method))
		if err = stream.RecvMsg(reply); err != nil {
			break
		}
		response.add(t, reply)
	}
	if err != nil && !errors.Is(err, io.EOF) {
		response.fail(err)
	}
	return response
}

// talkFirst reads only the first message of an endless stream.
func talkFirst(t *Target, r *Request) Response {
	ctx, cancel := t.context(r)
	defer cancel()
	return t.collect(ctx, r, 1)
}

// talkKeepAlive sends all ids, and reads the responses until the server ends the stream.
func talkKeepAlive(t *Target, r *Request) Response {
	ctx, cancel := t.context(r)
	defer cancel()
	return t.collect(ctx, r, -1)
}
