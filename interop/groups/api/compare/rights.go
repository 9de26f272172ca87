package compare

import (
	"maps"
	"slices"

	"go.etcd.io/etcd/api/v3/authpb"
	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// rights is a model of etcd's users and roles. It says for each request whether its caller has the right to make it. It
// is written for readers: it examines one key after the other, and stores nothing that follows from something else.
type rights struct {
	enabled bool
	// revision counts the changes of users and roles.
	revision uint64
	users    map[string]*account
	// roles maps each role to its permissions.
	roles map[string][]permission
	// keys maps each key in the store to its lease, or to 0.
	keys map[string]int64
	// tickets has the token of each login.
	tickets map[string]*ticket
	// signed is true if tokens are JWTs. These contain the revision at which their user has logged in, and cannot be
	// withdrawn. A simple token always has the newest revision.
	signed bool
}

type account struct {
	// password is empty for a user that cannot log in.
	password string
	roles    map[string]bool
}

type permission struct {
	key, end string
	kind     authpb.Permission_Type
}

// ticket is what a token stands for.
type ticket struct {
	user     string
	revision uint64
	// withdrawn is true if the password of the user has changed, for example.
	withdrawn bool
	// superseded is true for a signed token in that case. etcd still takes it for requests without keys, and quorate does
	// not, so it is not compared.
	superseded bool
}

const (
	adminRole = "root"
	// forger is the name of a login whose token no server has issued.
	forger = "a forger"
)

// verdict is the text of the error with which a request is refused. It is empty if the caller has the right.
type verdict string

const (
	allowed      verdict = ""
	denied       verdict = "etcdserver: permission denied"
	unnamed      verdict = "etcdserver: user name is empty"
	unknownUser  verdict = "etcdserver: user name not found"
	invalidToken verdict = "etcdserver: invalid auth token"
	outdated     verdict = "etcdserver: revision of auth store is old"
	loginFailed  verdict = "etcdserver: authentication failed, invalid user ID or password"
	noPassword   verdict = "auth: authentication failed, password was given for no password user"
	notEnabled   verdict = "etcdserver: authentication is not enabled"
	// either is the verdict for a range whose end is before its key. Such a range is empty. etcd searches its permissions in
	// a balanced tree, and what it finds depends on the shape of the tree. All members have the same tree.
	either verdict = "(either)"
)

func newRights(signed bool) *rights {
	return &rights{revision: 1, users: map[string]*account{}, roles: map[string][]permission{}, keys: map[string]int64{}, tickets: map[string]*ticket{}, signed: signed}
}

// all returns the strictest of several verdicts.
func all(verdicts ...verdict) verdict {
	strictest := allowed
	for _, each := range verdicts {
		if each != allowed && (strictest == allowed || strictest == either) {
			strictest = each
		}
	}
	return strictest
}

// caller is the user of a request, as its token says.
type caller struct {
	name     string
	revision uint64
}

func (m *rights) caller(login string) (caller, verdict) {
	known := m.tickets[login]
	switch {
	case known == nil:
		return caller{}, allowed
	case known.withdrawn:
		return caller{}, invalidToken
	case m.signed:
		return caller{known.user, known.revision}, allowed
	}
	return caller{known.user, m.revision}, allowed
}

// admin is the verdict for requests that need the role `root`.
func (m *rights) admin(c caller) verdict {
	user, ok := m.users[c.name]
	switch {
	case c.name == "":
		return unnamed
	case !ok:
		return unknownUser
	case !user.roles[adminRole]:
		return denied
	}
	return allowed
}

// named is the verdict for requests that every user may make.
func (m *rights) named(c caller) verdict {
	if c.name == "" {
		return unnamed
	}
	return allowed
}

// may is the verdict for reading or writing a range of keys.
func (m *rights) may(c caller, kind authpb.Permission_Type, key, end []byte) verdict {
	switch {
	case c.revision == 0:
		return unnamed
	case c.revision < m.revision:
		return outdated
	case m.admin(c) == allowed:
		return allowed
	case m.users[c.name] == nil:
		return denied
	}
	from, to := string(key), string(end)
	has := func(key string) bool {
		for role := range m.users[c.name].roles {
			for _, p := range m.roles[role] {
				if (p.kind == kind || p.kind == authpb.Permission_READWRITE) && covers(p.key, p.end, key) {
					return true
				}
			}
		}
		return false
	}
	if !has(from) {
		return denied
	}
	if to != "" && to != "\x00" && to < from {
		return either
	}
	// From one key to the next, permissions change only where one begins or ends.
	for role := range m.users[c.name].roles {
		for _, p := range m.roles[role] {
			for _, key := range []string{p.key, p.key + "\x00", p.end} {
				if covers(from, to, key) && !has(key) {
					return denied
				}
			}
		}
	}
	return allowed
}

// covers is true if a range of etcd contains the key: a range without an end is a single key, and one with the end
// "\x00" has no last key.
func covers(from, to, key string) bool {
	switch to {
	case "":
		return key == from
	case "\x00":
		return key >= from
	}
	return key >= from && key < to
}

func (m *rights) read(c caller, key, end []byte) verdict {
	return m.may(c, authpb.Permission_READ, key, end)
}

func (m *rights) write(c caller, key, end []byte) verdict {
	return m.may(c, authpb.Permission_WRITE, key, end)
}

// attached is the verdict for a lease: the user needs the right to all its keys.
func (m *rights) attached(c caller, kind authpb.Permission_Type, lease int64) verdict {
	if m.admin(c) == allowed {
		return allowed
	}
	worst := allowed
	for key, its := range m.keys {
		if its == lease && lease != 0 {
			worst = all(worst, m.may(c, kind, []byte(key), nil))
		}
	}
	return worst
}

// judge returns the verdict for a request.
func (m *rights) judge(login string, message proto.Message) verdict {
	if r, ok := message.(*etcdserverpb.AuthenticateRequest); ok {
		return m.authenticate(r)
	}
	if !m.enabled {
		return allowed
	}
	c, refused := m.caller(login)
	if refused != allowed {
		return refused
	}
	switch r := message.(type) {
	case *etcdserverpb.RangeRequest:
		return m.read(c, r.Key, r.RangeEnd)
	case *etcdserverpb.PutRequest:
		return m.put(c, r)
	case *etcdserverpb.DeleteRangeRequest:
		return m.remove(c, r)
	case *etcdserverpb.TxnRequest:
		if m.signed && c.revision != 0 && c.revision < m.revision && !writes(r) {
			return outdated
		}
		return m.txn(c, r)
	case *etcdserverpb.WatchRequest:
		key := r.GetCreateRequest().GetKey()
		if len(key) == 0 {
			key = []byte("\x00")
		}
		return m.read(c, key, r.GetCreateRequest().GetRangeEnd())
	case *etcdserverpb.LeaseRevokeRequest:
		return all(m.named(c), m.attached(c, authpb.Permission_WRITE, r.ID))
	case *etcdserverpb.LeaseKeepAliveRequest:
		return all(m.named(c), m.attached(c, authpb.Permission_WRITE, r.ID))
	case *etcdserverpb.LeaseTimeToLiveRequest:
		if !r.Keys {
			return m.named(c)
		}
		return all(m.named(c), m.attached(c, authpb.Permission_READ, r.ID))
	case *etcdserverpb.LeaseLeasesRequest:
		worst := m.named(c)
		for _, lease := range m.keys {
			worst = all(worst, m.attached(c, authpb.Permission_READ, lease))
		}
		return worst
	case *etcdserverpb.LeaseGrantRequest, *etcdserverpb.StatusRequest, *etcdserverpb.MemberListRequest:
		return m.named(c)
	case *etcdserverpb.AlarmRequest:
		if r.Action == etcdserverpb.AlarmRequest_GET {
			return m.named(c)
		}
	case *etcdserverpb.AuthStatusRequest:
		return allowed
	case *etcdserverpb.AuthUserGetRequest:
		if r.Name == c.name {
			return allowed
		}
	case *etcdserverpb.AuthRoleGetRequest:
		if user := m.users[c.name]; user != nil && user.roles[r.Role] {
			return allowed
		}
	}
	return m.admin(c)
}

func (m *rights) authenticate(r *etcdserverpb.AuthenticateRequest) verdict {
	user := m.users[r.Name]
	switch {
	case !m.enabled:
		return notEnabled
	case user != nil && user.password == "":
		return noPassword
	case user == nil || user.password != r.Password:
		return loginFailed
	}
	return allowed
}

func (m *rights) put(c caller, r *etcdserverpb.PutRequest) verdict {
	worst := all(m.write(c, r.Key, nil), m.attached(c, authpb.Permission_WRITE, r.Lease))
	if r.PrevKv {
		worst = all(worst, m.read(c, r.Key, nil))
	}
	return worst
}

func (m *rights) remove(c caller, r *etcdserverpb.DeleteRangeRequest) verdict {
	worst := m.write(c, r.Key, r.RangeEnd)
	if r.PrevKv {
		worst = all(worst, m.read(c, r.Key, r.RangeEnd))
	}
	return worst
}

// txn examines both branches, whichever is executed.
func (m *rights) txn(c caller, r *etcdserverpb.TxnRequest) verdict {
	worst := allowed
	for _, compare := range r.Compare {
		worst = all(worst, m.read(c, compare.Key, compare.RangeEnd))
	}
	for _, op := range slices.Concat(r.Success, r.Failure) {
		switch op := op.Request.(type) {
		case *etcdserverpb.RequestOp_RequestRange:
			worst = all(worst, m.read(c, op.RequestRange.Key, op.RequestRange.RangeEnd))
		case *etcdserverpb.RequestOp_RequestPut:
			worst = all(worst, m.put(c, op.RequestPut))
		case *etcdserverpb.RequestOp_RequestDeleteRange:
			worst = all(worst, m.remove(c, op.RequestDeleteRange))
		case *etcdserverpb.RequestOp_RequestTxn:
			worst = all(worst, m.txn(c, op.RequestTxn))
		}
	}
	return worst
}

// writes is true if a transaction does not only read. etcd also counts nested transactions as writes.
func writes(txn *etcdserverpb.TxnRequest) bool {
	return slices.ContainsFunc(slices.Concat(txn.Success, txn.Failure), func(op *etcdserverpb.RequestOp) bool { return op.GetRequestRange() == nil })
}

// visible is the verdict for the content of a response: the caller needs the right to read each key in it.
func (m *rights) visible(login string, response proto.Message) verdict {
	if !m.enabled {
		return allowed
	}
	c, _ := m.caller(login)
	worst := allowed
	pairs(response.ProtoReflect(), func(pair *mvccpb.KeyValue) { worst = all(worst, m.read(c, pair.Key, nil)) })
	return worst
}

// pairs calls `visit` for every pair of a key and its value in a message.
func pairs(message protoreflect.Message, visit func(pair *mvccpb.KeyValue)) {
	if pair, ok := message.Interface().(*mvccpb.KeyValue); ok {
		visit(pair)
		return
	}
	message.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		switch {
		case field.Kind() != protoreflect.MessageKind || field.IsMap():
		case field.IsList():
			for i := range value.List().Len() {
				pairs(value.List().Get(i).Message(), visit)
			}
		default:
			pairs(value.Message(), visit)
		}
		return true
	})
}

// apply changes the model as a successful request has changed the server.
func (m *rights) apply(message, response proto.Message) {
	switch r := message.(type) {
	case *etcdserverpb.PutRequest:
		m.stored(r)
	case *etcdserverpb.DeleteRangeRequest:
		m.removed(r)
	case *etcdserverpb.TxnRequest:
		m.executed(r, response.(*etcdserverpb.TxnResponse))
	case *etcdserverpb.LeaseRevokeRequest:
		maps.DeleteFunc(m.keys, func(_ string, lease int64) bool { return lease == r.ID })
	case *etcdserverpb.AuthEnableRequest:
		m.enabled = true
		return
	case *etcdserverpb.AuthDisableRequest:
		if m.enabled {
			m.revision++
		}
		m.enabled = false
		m.withdraw(func(*ticket) bool { return true })
	case *etcdserverpb.AuthUserAddRequest:
		m.users[r.Name] = &account{password: r.Password, roles: map[string]bool{}}
		m.revision++
	case *etcdserverpb.AuthUserDeleteRequest:
		delete(m.users, r.Name)
		m.revision++
		m.endLogins(r.Name)
	case *etcdserverpb.AuthUserChangePasswordRequest:
		if m.users[r.Name].password != "" {
			m.users[r.Name].password = r.Password
		}
		m.revision++
		m.endLogins(r.Name)
	case *etcdserverpb.AuthUserGrantRoleRequest:
		if !m.users[r.User].roles[r.Role] {
			m.revision++
		}
		m.users[r.User].roles[r.Role] = true
	case *etcdserverpb.AuthUserRevokeRoleRequest:
		delete(m.users[r.Name].roles, r.Role)
		m.revision++
	case *etcdserverpb.AuthRoleAddRequest:
		m.roles[r.Name] = nil
		m.revision++
	case *etcdserverpb.AuthRoleDeleteRequest:
		delete(m.roles, r.Role)
		for _, user := range m.users {
			delete(user.roles, r.Role)
		}
		m.revision++
	case *etcdserverpb.AuthRoleGrantPermissionRequest:
		m.granted(r)
	case *etcdserverpb.AuthRoleRevokePermissionRequest:
		m.roles[r.Role] = slices.DeleteFunc(m.roles[r.Role], func(p permission) bool { return p.key == string(r.Key) && p.end == string(r.RangeEnd) })
		m.revision++
	}
}

// endLogins ends the tokens of a user who was deleted or has a new password.
func (m *rights) endLogins(user string) {
	m.withdraw(func(t *ticket) bool { return t.user == user })
	if known := m.tickets[user]; known != nil {
		known.superseded = m.signed
	}
}

func (m *rights) withdraw(which func(t *ticket) bool) {
	for _, t := range m.tickets {
		t.withdrawn = t.withdrawn || (!m.signed && which(t))
	}
}

// granted adds a permission to a role. etcd replaces the kind of a permission for the same range only if that permission
// is the first one with its key. Otherwise both are kept.
func (m *rights) granted(r *etcdserverpb.AuthRoleGrantPermissionRequest) {
	m.revision++
	its := m.roles[r.Name]
	added := permission{string(r.Perm.Key), string(r.Perm.RangeEnd), r.Perm.PermType}
	at := slices.IndexFunc(its, func(p permission) bool { return p.key >= added.key })
	if at >= 0 && its[at].key == added.key && its[at].end == added.end {
		its[at].kind = added.kind
		return
	}
	its = append(its, added)
	slices.SortStableFunc(its, func(one, other permission) int {
		switch {
		case one.key < other.key:
			return -1
		case one.key > other.key:
			return 1
		}
		return 0
	})
	m.roles[r.Name] = its
}

func (m *rights) stored(r *etcdserverpb.PutRequest) {
	if !r.IgnoreLease {
		m.keys[string(r.Key)] = r.Lease
	}
}

func (m *rights) removed(r *etcdserverpb.DeleteRangeRequest) {
	maps.DeleteFunc(m.keys, func(key string, _ int64) bool { return covers(string(r.Key), string(r.RangeEnd), key) })
}

func (m *rights) executed(r *etcdserverpb.TxnRequest, response *etcdserverpb.TxnResponse) {
	branch := r.Failure
	if response.Succeeded {
		branch = r.Success
	}
	for number, op := range branch {
		switch op := op.Request.(type) {
		case *etcdserverpb.RequestOp_RequestPut:
			m.stored(op.RequestPut)
		case *etcdserverpb.RequestOp_RequestDeleteRange:
			m.removed(op.RequestDeleteRange)
		case *etcdserverpb.RequestOp_RequestTxn:
			m.executed(op.RequestTxn, response.Responses[number].GetResponseTxn())
		}
	}
}
