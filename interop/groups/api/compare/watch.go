package compare

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sort"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

const (
	// watchSilence is how long the test waits for a watch that is behind. etcd serves such watches every 100 ms.
	watchSilence = 400 * time.Millisecond
	// watchPatience is how long the test waits for a response that must come. A busy machine delays it.
	watchPatience = 5 * time.Second
	// progressInterval is the pause between two requests for progress.
	progressInterval = 15 * time.Millisecond
	// watchGrace is how long the test waits for events that come after a progress notice.
	watchGrace = 20 * time.Millisecond
)

// settle is a placeholder in a watch conversation. It means: wait until all events have arrived. It is never sent.
var settle = &etcdserverpb.ResponseHeader{}

// outlive is a placeholder in a watch conversation. It means: wait until the token of the stream has expired. The login
// of the other calls is active meanwhile.
var outlive = &etcdserverpb.ResponseHeader{Revision: 1}

// watch returns a conversation on a watch stream, which is closed at the end. Calls of other services and `settle` may
// stand between its messages. The conversation also settles at its end, and before calls of other services if a watch
// may be behind.
func watch(messages ...proto.Message) Request {
	return Request{Method: watchMethod, Messages: messages, Talk: talkWatch}
}

func create(message *etcdserverpb.WatchCreateRequest) proto.Message {
	return &etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_CreateRequest{CreateRequest: message}}
}

func cancelWatch(id int64) proto.Message {
	return &etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_CancelRequest{
		CancelRequest: &etcdserverpb.WatchCancelRequest{WatchId: id}}}
}

func progress() *etcdserverpb.WatchRequest {
	return &etcdserverpb.WatchRequest{RequestUnion: &etcdserverpb.WatchRequest_ProgressRequest{
		ProgressRequest: &etcdserverpb.WatchProgressRequest{}}}
}

// talk is the conversation with one of the two servers.
type talk struct {
	target   *Target
	stream   grpc.ClientStream
	received chan *etcdserverpb.WatchResponse
	ended    chan error
	response Response
	// alive has the ids of open watches. The other map has the events of each watch since the conversation last settled.
	alive map[int64]bool
	came  map[int64][]string
	// revision is the highest revision of any response.
	revision int64
	// start is the highest revision that a watch was asked to start at, and reached the highest in the stream's responses.
	start, reached int64
	compacted      bool
	behind         bool
	over           bool
}

func talkWatch(t *Target, r *Request) Response {
	ctx, cancel := t.context(r)
	defer cancel()
	c := &talk{target: t, alive: map[int64]bool{}, came: map[int64][]string{}, received: make(chan *etcdserverpb.WatchResponse, 1<<16),
		ended: make(chan error, 1)}
	stream, err := t.open(ctx, r)
	if err != nil {
		c.response.fail(err)
		return c.response
	}
	c.stream = stream
	go func() {
		for {
			reply := &etcdserverpb.WatchResponse{}
			if err := stream.RecvMsg(reply); err != nil {
				c.ended <- err
				return
			}
			c.received <- reply
		}
	}()
	for _, message := range r.Messages {
		if c.over {
			break
		}
		c.say(ctx, r, message)
	}
	if !c.over {
		c.settle()
	}
	return c.response
}

func (c *talk) say(ctx context.Context, r *Request, message proto.Message) {
	request, ok := message.(*etcdserverpb.WatchRequest)
	switch {
	case message == proto.Message(settle):
		c.settle()
		return
	case message == proto.Message(outlive):
		for range tokenExpirySecs {
			time.Sleep(time.Second)
			active := ask(&etcdserverpb.AuthStatusRequest{}).by(r.OthersAs)
			c.target.Ask(&active)
		}
		return
	case !ok:
		if c.behind {
			c.settle()
		}
		one := ask(message)
		if asked, ok := message.(*etcdserverpb.AuthenticateRequest); ok {
			one = login(asked.Name, asked.Name, asked.Password)
		}
		one.At, one.Headers, one.As = r.At, r.Headers, cmp.Or(r.OthersAs, r.As)
		response := c.target.Ask(&one)
		c.response.Lines = append(c.response.Lines, response.String())
		if response.Last != nil {
			c.revision = max(c.revision, revisionOf(response.Last))
		}
		return
	}
	if request.GetCancelRequest() != nil && c.behind {
		// If a watch is cancelled while it is behind, the number of its events depends on timing.
		c.settle()
	}
	c.send(request)
	switch union := request.RequestUnion.(type) {
	case *etcdserverpb.WatchRequest_CreateRequest:
		c.behind = c.behind || union.CreateRequest.GetStartRevision() > 0
		c.start = max(c.start, union.CreateRequest.GetStartRevision())
		c.await(func(reply *etcdserverpb.WatchResponse) bool { return reply.Created })
	case *etcdserverpb.WatchRequest_CancelRequest:
		if id := union.CancelRequest.GetWatchId(); c.alive[id] {
			c.await(func(reply *etcdserverpb.WatchResponse) bool { return reply.Canceled && reply.WatchId == id })
		}
	case *etcdserverpb.WatchRequest_ProgressRequest:
		c.settle()
	}
}

// await reads responses until one of this kind arrives, or none comes for some time.
func (c *talk) await(wanted func(reply *etcdserverpb.WatchResponse) bool) {
	for !c.over {
		select {
		case reply := <-c.received:
			c.take(reply)
			if wanted(reply) {
				return
			}
		case err := <-c.ended:
			c.end(err)
		case <-time.After(watchPatience):
			c.response.Lines = append(c.response.Lines, "no response")
			return
		}
	}
}

// take processes a response of the stream.
func (c *talk) take(reply *etcdserverpb.WatchResponse) {
	if reply.WatchId == -1 && !reply.Canceled {
		// This is the response to a request for progress. Their number depends on timing, so they are not recorded.
		return
	}
	c.reached = max(c.reached, reply.Header.GetRevision())
	c.compacted = c.compacted || reply.CompactRevision != 0
	if reply.Created && !reply.Canceled {
		c.alive[reply.WatchId] = true
	} else if reply.Canceled {
		delete(c.alive, reply.WatchId)
		if reply.CancelReason != "" {
			c.response.Reasons = append(c.response.Reasons, reply.CancelReason)
		}
	}
	told := c.target.common(reply)
	c.response.Messages = append(c.response.Messages, told)
	c.came[reply.WatchId] = append(c.came[reply.WatchId], show(told))
}

// settle waits until all watches of the stream have caught up, and records their events. The server confirms that in
// its response to a progress request. The order of events counts within a watch, but not between watches. etcd does not
// respond if a watch starts at a future revision, or was cancelled by a compaction. Then the test waits until no more
// events come.
func (c *talk) settle() {
	caughtUp := false
	ask := time.NewTicker(progressInterval)
	defer ask.Stop()
	silent := time.Now()
	for !c.over && !caughtUp && len(c.alive) > 0 && time.Since(silent) < c.patience() {
		select {
		case reply := <-c.received:
			silent = time.Now()
			if reply.WatchId == -1 && !reply.Canceled {
				silent = silent.Add(-watchSilence / 2)
				caughtUp = reply.Header.GetRevision() >= c.revision
			}
			c.take(reply)
		case err := <-c.ended:
			c.end(err)
		case <-ask.C:
			c.send(progress())
		}
	}
	for grace := time.After(watchGrace); !c.over; {
		select {
		case reply := <-c.received:
			c.take(reply)
			continue
		case <-grace:
		}
		break
	}
	var ids []int64
	for id := range c.came {
		ids = append(ids, id)
	}
	sort.Slice(ids, func(i, j int) bool { return ids[i] < ids[j] })
	for _, id := range ids {
		c.response.Lines = append(c.response.Lines, c.came[id]...)
	}
	c.response.Lines = append(c.response.Lines, fmt.Sprintf("caught up %t", caughtUp))
	c.came, c.behind = map[int64][]string{}, false
}

// patience returns how long a silent server is given to respond to a request for progress.
func (c *talk) patience() time.Duration {
	if c.compacted || c.start > max(c.revision, c.reached) {
		return watchSilence
	}
	return watchPatience
}

// send sends a message. If the stream has ended, the reason becomes the last response.
func (c *talk) send(message proto.Message) {
	if err := c.stream.SendMsg(c.target.own(message)); err != nil && !errors.Is(err, io.EOF) {
		c.end(err)
	}
}

func (c *talk) end(err error) {
	c.over = true
	c.response.Code, c.response.Text = status.Code(err), status.Convert(err).Message()
}

// revisionOf returns the revision in the header of a response.
func revisionOf(message proto.Message) int64 {
	field := message.ProtoReflect().Descriptor().Fields().ByName("header")
	if field == nil || field.Kind() != protoreflect.MessageKind {
		return 0
	}
	header, ok := message.ProtoReflect().Get(field).Message().Interface().(*etcdserverpb.ResponseHeader)
	if !ok {
		return 0
	}
	return header.GetRevision()
}
