// Package compare sends the same requests to etcd 3.7 and to quorate, one after the other. They cover all services. The
// first ones come from a hand-written list, and the others are generated from a seed. Status code, message and every
// field of each response are compared.
//
//	QUORATE_SERVER         quorate's binary
//	QUORATE_ETCD37         etcd 3.7's binary
//	QUORATE_INTEROP_FULL   if set: 100,000 generated requests
//	QUORATE_COMPARE_SEED   the seed
//	QUORATE_COMPARE_COUNT  the number of generated requests
//
// Both servers have the same name and advertise the same URLs, so their ids are equal. Some values must differ: the
// URLs of members in a cluster, and ids that a server chooses. For each of them both servers have the same alias.
// Requests contain the alias, and it replaces the actual value in responses.
package compare

import (
	"fmt"
	"reflect"
	"strings"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/protobuf/proto"
)

// Request is a request to both servers: a single call, or a conversation on a stream.
type Request struct {
	// Method is gRPC's full name of the method.
	Method string
	// Messages are the messages to send. In a watch stream, calls of other services may stand between them.
	Messages []proto.Message
	// Headers are pairs of names and values.
	Headers []string
	// As names the login whose token is sent (login.go). Without a name, there is no token.
	As string
	// Token changes the token before it is sent. TokenIn names its header, if that is not `token`.
	Token   func(token string) string
	TokenIn string
	// OthersAs is the login for calls of other services between the messages of a watch stream. The default is As.
	OthersAs string
	// At is the number of the member that gets the request.
	At int
	// Learn stores values of a successful response for later requests.
	Learn func(t *Target, response proto.Message)
	// Talk replaces the normal way to make the call.
	Talk func(t *Target, r *Request) Response
	// Batch has requests that are made at the same time instead.
	Batch []Request
	// Title describes the request if its messages are not enough.
	Title string
}

// methods maps types of messages to methods. If two methods have the same type, the caller names the second one.
var methods = map[reflect.Type]string{}

const (
	kvService          = "/etcdserverpb.KV/"
	watchMethod        = "/etcdserverpb.Watch/Watch"
	keepAliveMethod    = "/etcdserverpb.Lease/LeaseKeepAlive"
	rangeStreamMethod  = kvService + "RangeStream"
	snapshotMethod     = "/etcdserverpb.Maintenance/Snapshot"
	observeMethod      = "/v3electionpb.Election/Observe"
	healthMethod       = "/grpc.health.v1.Health/"
	authService        = "/etcdserverpb.Auth/"
	maintenanceService = "/etcdserverpb.Maintenance/"
)

func init() {
	services := map[string][]proto.Message{
		kvService: {
			&etcdserverpb.RangeRequest{}, &etcdserverpb.PutRequest{}, &etcdserverpb.DeleteRangeRequest{}, &etcdserverpb.TxnRequest{},
		},
		"/etcdserverpb.Lease/": {
			&etcdserverpb.LeaseGrantRequest{}, &etcdserverpb.LeaseRevokeRequest{}, &etcdserverpb.LeaseTimeToLiveRequest{},
			&etcdserverpb.LeaseLeasesRequest{},
		},
		"/etcdserverpb.Cluster/": {
			&etcdserverpb.MemberAddRequest{}, &etcdserverpb.MemberRemoveRequest{}, &etcdserverpb.MemberUpdateRequest{},
			&etcdserverpb.MemberListRequest{}, &etcdserverpb.MemberPromoteRequest{},
		},
		maintenanceService: {
			&etcdserverpb.AlarmRequest{}, &etcdserverpb.StatusRequest{}, &etcdserverpb.DefragmentRequest{}, &etcdserverpb.HashRequest{},
			&etcdserverpb.HashKVRequest{}, &etcdserverpb.SnapshotRequest{}, &etcdserverpb.MoveLeaderRequest{}, &etcdserverpb.DowngradeRequest{},
		},
		authService: {
			&etcdserverpb.AuthEnableRequest{}, &etcdserverpb.AuthDisableRequest{}, &etcdserverpb.AuthStatusRequest{},
			&etcdserverpb.AuthenticateRequest{},
		},
		"/v3lockpb.Lock/": {&v3lockpb.LockRequest{}, &v3lockpb.UnlockRequest{}},
		"/v3electionpb.Election/": {
			&v3electionpb.CampaignRequest{}, &v3electionpb.ProclaimRequest{}, &v3electionpb.LeaderRequest{}, &v3electionpb.ResignRequest{},
		},
	}
	for service, messages := range services {
		for _, message := range messages {
			kind := reflect.TypeOf(message)
			methods[kind] = service + strings.TrimSuffix(kind.Elem().Name(), "Request")
		}
	}
	// Methods whose messages have another name.
	for name, message := range map[string]proto.Message{
		kvService + "Compact":                &etcdserverpb.CompactionRequest{},
		authService + "UserAdd":              &etcdserverpb.AuthUserAddRequest{},
		authService + "UserGet":              &etcdserverpb.AuthUserGetRequest{},
		authService + "UserList":             &etcdserverpb.AuthUserListRequest{},
		authService + "UserDelete":           &etcdserverpb.AuthUserDeleteRequest{},
		authService + "UserChangePassword":   &etcdserverpb.AuthUserChangePasswordRequest{},
		authService + "UserGrantRole":        &etcdserverpb.AuthUserGrantRoleRequest{},
		authService + "UserRevokeRole":       &etcdserverpb.AuthUserRevokeRoleRequest{},
		authService + "RoleAdd":              &etcdserverpb.AuthRoleAddRequest{},
		authService + "RoleGet":              &etcdserverpb.AuthRoleGetRequest{},
		authService + "RoleList":             &etcdserverpb.AuthRoleListRequest{},
		authService + "RoleDelete":           &etcdserverpb.AuthRoleDeleteRequest{},
		authService + "RoleGrantPermission":  &etcdserverpb.AuthRoleGrantPermissionRequest{},
		authService + "RoleRevokePermission": &etcdserverpb.AuthRoleRevokePermissionRequest{},
		healthMethod + "Check":               &grpc_health_v1.HealthCheckRequest{},
		healthMethod + "List":                &grpc_health_v1.HealthListRequest{},
	} {
		methods[reflect.TypeOf(message)] = name
	}
}

// ask returns a call of the method that takes this message.
func ask(message proto.Message) Request {
	method, ok := methods[reflect.TypeOf(message)]
	if !ok {
		panic(fmt.Sprintf("no method takes a %T", message))
	}
	return Request{Method: method, Messages: []proto.Message{message}}
}

// asks returns a request for each message.
func asks(messages ...proto.Message) []Request {
	var requests []Request
	for _, message := range messages {
		requests = append(requests, ask(message))
	}
	return requests
}

func rangeStream(message *etcdserverpb.RangeRequest) Request {
	return Request{Method: rangeStreamMethod, Messages: []proto.Message{message}}
}

func keepAlive(ids ...int64) Request {
	r := Request{Method: keepAliveMethod, Talk: talkKeepAlive}
	for _, id := range ids {
		r.Messages = append(r.Messages, &etcdserverpb.LeaseKeepAliveRequest{ID: id})
	}
	return r
}

func observe(name string) Request {
	return Request{Method: observeMethod, Messages: []proto.Message{&v3electionpb.LeaderRequest{Name: []byte(name)}}, Talk: talkFirst}
}

func healthWatch(service string) Request {
	r := ask(&grpc_health_v1.HealthCheckRequest{Service: service})
	r.Method, r.Talk = healthMethod+"Watch", talkFirst
	return r
}

// at sends the request to another member than the first one.
func (r Request) at(member int) Request {
	r.At = member
	return r
}

// by sends the request with the token of a login.
func (r Request) by(login string) Request {
	r.As = login
	return r
}

func (r Request) with(headers ...string) Request {
	r.Headers = append(r.Headers, headers...)
	return r
}

// weight is the number of requests that this one counts for.
func (r *Request) weight() int {
	sent := 0
	for _, message := range r.Messages {
		if message != proto.Message(settle) && message != proto.Message(outlive) {
			sent++
		}
	}
	return max(1, sent)
}

// String formats the request.
func (r *Request) String() string {
	if len(r.Batch) > 0 {
		var each []string
		for number := range r.Batch {
			each = append(each, r.Batch[number].String())
		}
		return "at the same time " + strings.Join(each, "\n       and ")
	}
	var said []string
	for _, message := range r.Messages {
		said = append(said, fmt.Sprintf("%s{%s}", message.ProtoReflect().Descriptor().Name(), show(message)))
	}
	text := r.Method + " " + r.Title + strings.Join(said, "; ")
	if len(r.Headers) > 0 {
		text += fmt.Sprintf(" with %q", r.Headers)
	}
	if r.As != "" {
		text += " as " + r.As
	}
	if r.TokenIn != "" {
		text += fmt.Sprintf(" (in %q)", r.TokenIn)
	}
	if r.OthersAs != "" {
		text += ", the other calls as " + r.OthersAs
	}
	if r.At > 0 {
		text += fmt.Sprintf(" at member %d", r.At+1)
	}
	return text
}
