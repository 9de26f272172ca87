package compare

import (
	"fmt"
	"hash/crc32"
	"sort"
	"strings"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Longer values are printed as length and checksum.
const shownBytesMax = 48

// show formats a message as a line with all fields that are set, in the order of their numbers, including unknown
// fields. An empty nested message differs from a missing one.
func show(message proto.Message) string {
	return showMessage(message.ProtoReflect())
}

func showMessage(message protoreflect.Message) string {
	var fields []string
	descriptors := message.Descriptor().Fields()
	for number := range descriptors.Len() {
		field := descriptors.Get(number)
		if !message.Has(field) {
			continue
		}
		value := message.Get(field)
		switch {
		case field.IsList():
			var elements []string
			for i := range value.List().Len() {
				elements = append(elements, showValue(field, value.List().Get(i)))
			}
			fields = append(fields, fmt.Sprintf("%s:[%s]", field.Name(), strings.Join(elements, ", ")))
		case field.IsMap():
			var entries []string
			value.Map().Range(func(key protoreflect.MapKey, element protoreflect.Value) bool {
				entries = append(entries, fmt.Sprintf("%q:%s", key.String(), showValue(field.MapValue(), element)))
				return true
			})
			sort.Strings(entries)
			fields = append(fields, fmt.Sprintf("%s:{%s}", field.Name(), strings.Join(entries, ", ")))
		default:
			fields = append(fields, fmt.Sprintf("%s:%s", field.Name(), showValue(field, value)))
		}
	}
	if unknown := message.GetUnknown(); len(unknown) > 0 {
		fields = append(fields, fmt.Sprintf("unknown:%x", []byte(unknown)))
	}
	return strings.Join(fields, " ")
}

func showValue(field protoreflect.FieldDescriptor, value protoreflect.Value) string {
	switch field.Kind() {
	case protoreflect.MessageKind:
		return "{" + showMessage(value.Message()) + "}"
	case protoreflect.BytesKind:
		return showBytes(value.Bytes())
	case protoreflect.StringKind:
		return fmt.Sprintf("%q", value.String())
	case protoreflect.EnumKind:
		if known := field.Enum().Values().ByNumber(value.Enum()); known != nil {
			return string(known.Name())
		}
		return fmt.Sprint(value.Enum())
	default:
		return fmt.Sprint(value.Interface())
	}
}

func showBytes(bytes []byte) string {
	if len(bytes) > shownBytesMax {
		return fmt.Sprintf("%q…%d bytes, %08x", bytes[:8], len(bytes), crc32.ChecksumIEEE(bytes))
	}
	return fmt.Sprintf("%q", bytes)
}

// Two leases that were granted at different moments may differ by this much in their remaining time.
const ttlSlackSecs = 900

// statusLagMax is how far the applied index in a status may be behind.
const statusLagMax = 2

// neutral removes the values that always differ: the program's version, the size and the hash of its database file, the
// exact remaining time of a lease, and the random part of a token. It also sorts lists that etcd returns in any order.
func neutral(message proto.Message) {
	switch response := message.(type) {
	case *etcdserverpb.StatusResponse:
		response.Version = fmt.Sprintf("set %t", response.Version != "")
		response.DbSize = sign(response.DbSize)
		response.DbSizeInUse = sign(response.DbSizeInUse)
		// etcd responds to a request before it publishes the applied index.
		if response.RaftAppliedIndex+statusLagMax >= response.RaftIndex {
			response.RaftAppliedIndex = response.RaftIndex
		}
		// Go's text format for messages uses one space or two, depending on the build.
		for i := range response.Errors {
			response.Errors[i] = strings.ReplaceAll(response.Errors[i], "  ", " ")
		}
	case *etcdserverpb.AlarmResponse:
		sort.Slice(response.Alarms, func(i, j int) bool {
			one, other := response.Alarms[i], response.Alarms[j]
			return one.MemberID < other.MemberID || (one.MemberID == other.MemberID && one.Alarm < other.Alarm)
		})
	case *etcdserverpb.HashResponse:
		response.Hash = uint32(sign(int64(response.Hash)))
	case *etcdserverpb.LeaseTimeToLiveResponse:
		if response.TTL > 0 && response.TTL <= response.GrantedTTL && response.GrantedTTL-response.TTL < ttlSlackSecs {
			response.TTL = response.GrantedTTL
		}
		sort.Slice(response.Keys, func(i, j int) bool { return string(response.Keys[i]) < string(response.Keys[j]) })
	case *etcdserverpb.AuthenticateResponse:
		response.Token = tokenContent(response.Token)
	case *etcdserverpb.MemberListResponse:
		sortMembers(response.Members)
	case *etcdserverpb.MemberAddResponse:
		sortMembers(response.Members)
	case *etcdserverpb.MemberRemoveResponse:
		sortMembers(response.Members)
	case *etcdserverpb.MemberUpdateResponse:
		sortMembers(response.Members)
	case *etcdserverpb.MemberPromoteResponse:
		sortMembers(response.Members)
	}
}

// sortMembers sorts members by the aliases of their ids.
func sortMembers(members []*etcdserverpb.Member) {
	sort.Slice(members, func(i, j int) bool { return members[i].ID < members[j].ID })
}

func sign(number int64) int64 {
	switch {
	case number > 0:
		return 1
	case number < 0:
		return -1
	}
	return 0
}
