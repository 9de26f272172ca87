package compare

import (
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"
)

// difference is a known difference: a bug in etcd, or a decision of this project.
type difference struct {
	id, why string
	// is returns true if a request with these two responses shows this difference.
	is func(r *Request, theirs, ours *Response) bool
}

// differencesMax limits the number of known differences.
const differencesMax = 20

// differences has all known differences.
var differences = []difference{
	{
		"stream-sorted-by-chunk",
		"etcd bug: a streamed range whose order is NONE and whose target is no KEY sorts each chunk by that target and goes on after " +
			"its last one, so that keys are skipped or come twice, and are counted wrongly; here nothing is",
		func(r *Request, theirs, ours *Response) bool {
			if r.Method != rangeStreamMethod || theirs.Code != codes.OK || ours.Code != codes.OK {
				return false
			}
			asked := r.Messages[0].(*etcdserverpb.RangeRequest)
			return asked.SortOrder == etcdserverpb.RangeRequest_NONE && asked.SortTarget != etcdserverpb.RangeRequest_KEY &&
				agreeOnPairs(theirs, ours)
		},
	},
	{
		"stream-in-one-message",
		"etcd bug: a streamed range with a negative limit takes that for the limit of its first chunk, and sends everything in one " +
			"message however large; here in chunks, as without a limit",
		func(r *Request, theirs, ours *Response) bool {
			return r.Method == rangeStreamMethod && theirs.Code == codes.OK && ours.Code == codes.OK &&
				r.Messages[0].(*etcdserverpb.RangeRequest).Limit < 0 && len(theirs.Messages) == 1 &&
				proto.Equal(merged(theirs), merged(ours))
		},
	},
	{
		"alarm-raised-once",
		"decision: a database that is over its quota is told to the cluster once; etcd proposes the same alarm again with every write " +
			"that it refuses, so that its log grows while the disk is full",
		func(r *Request, theirs, ours *Response) bool {
			one, ok := theirs.Last.(*etcdserverpb.StatusResponse)
			other, both := ours.Last.(*etcdserverpb.StatusResponse)
			// Only one phase has a quota of one byte.
			if !ok || !both || one.DbSizeQuota != 1 || one.RaftIndex < other.RaftIndex {
				return false
			}
			same := proto.Clone(other).(*etcdserverpb.StatusResponse)
			same.RaftIndex, same.RaftAppliedIndex = one.RaftIndex, one.RaftAppliedIndex
			return proto.Equal(one, same)
		},
	},
	{
		"ties-of-a-sort",
		"decision: what is equal to what a range is sorted by comes in the order of its keys; etcd's sort leaves it in any order once " +
			"there are more than twelve",
		onlyTies,
	},
	{
		"future-token",
		"decision: a token with the index of a future entry is refused once the member is up to date; in etcd the call waits until the " +
			"client gives up",
		func(_ *Request, theirs, ours *Response) bool {
			return theirs.Code == codes.DeadlineExceeded && ours.Code == codes.Unauthenticated && ours.Text == string(invalidToken)
		},
	},
	{
		"watch-ends-with-the-right",
		"decision: if a user loses the right to a watched key, the watch is cancelled before the next event; in etcd it goes on",
		onlyLostRights,
	},
}

// onlyLostRights is true if our watches have the same responses as etcd's, but some of them were cancelled for lack of
// rights.
func onlyLostRights(r *Request, theirs, ours *Response) bool {
	if r.Method != watchMethod || r.OthersAs == "" || theirs.Code != codes.OK || ours.Code != codes.OK {
		return false
	}
	byWatch := func(response *Response) map[int64][]*etcdserverpb.WatchResponse {
		all := map[int64][]*etcdserverpb.WatchResponse{}
		for _, message := range response.Messages {
			reply := message.(*etcdserverpb.WatchResponse)
			all[reply.WatchId] = append(all[reply.WatchId], reply)
		}
		return all
	}
	expected, found := byWatch(theirs), byWatch(ours)
	lost := 0
	for id, responses := range expected {
		for number, reply := range responses {
			if number >= len(found[id]) {
				return false
			}
			if own := found[id][number]; own.Canceled && !reply.Canceled && withoutCode(own.CancelReason) == string(denied) && number == len(found[id])-1 {
				lost++
				break
			} else if !proto.Equal(own, reply) {
				return false
			}
		}
	}
	return lost > 0 && len(expected) == len(found)
}

// known returns the id of the known difference that these responses show.
func known(r *Request, theirs, ours *Response) (string, bool) {
	for _, each := range differences {
		if each.is(r, theirs, ours) {
			return each.id + ": " + each.why, true
		}
	}
	return "", false
}

// agreeOnPairs is true if our response has no key twice, and if the pairs that both responses have are equal.
func agreeOnPairs(theirs, ours *Response) bool {
	pairs := map[string]proto.Message{}
	for _, pair := range merged(ours).(*etcdserverpb.RangeResponse).Kvs {
		if _, twice := pairs[string(pair.Key)]; twice {
			return false
		}
		pairs[string(pair.Key)] = pair
	}
	for _, pair := range merged(theirs).(*etcdserverpb.RangeResponse).Kvs {
		if found, both := pairs[string(pair.Key)]; both && !proto.Equal(found, pair) {
			return false
		}
	}
	return true
}

// merged joins the messages of a streamed range into one.
func merged(response *Response) proto.Message {
	all := &etcdserverpb.RangeResponse{}
	for _, message := range response.Messages {
		proto.Merge(all, message.(*etcdserverpb.RangeStreamResponse).RangeResponse)
	}
	return all
}
