package compare

import (
	"fmt"
	"slices"
	"sort"
	"strings"

	"google.golang.org/grpc/codes"
)

// row is an error that clients can get.
type row struct {
	name string
	code codes.Code
	text string
	// note gives the reason if the error never occurs.
	note string
}

const (
	// Other errors have the code Unknown and their own text.
	unmapped = "(rule) unmapped errors"
	// The text is followed by the place in etcd's server/etcdserver that uses the error.
	neverSent = "etcd 3.7 never sends it: "
)

// rows has all errors of etcd's rpctypes. Two of them lose their code in etcd's server.
var rows = []row{
	{"ErrGRPCEmptyKey", codes.InvalidArgument, "etcdserver: key is not provided", ""},
	{"ErrGRPCKeyNotFound", codes.InvalidArgument, "etcdserver: key not found", ""},
	{"ErrGRPCValueProvided", codes.InvalidArgument, "etcdserver: value is provided", ""},
	{"ErrGRPCLeaseProvided", codes.InvalidArgument, "etcdserver: lease is provided", ""},
	{"ErrGRPCTooManyOps", codes.InvalidArgument, "etcdserver: too many operations in txn request", ""},
	{"ErrGRPCDuplicateKey", codes.InvalidArgument, "etcdserver: duplicate key given in txn request", ""},
	{"ErrGRPCInvalidClientAPIVersion", codes.InvalidArgument, "etcdserver: invalid client api version", ""},
	{"ErrGRPCInvalidSortOption", codes.InvalidArgument, "etcdserver: invalid sort option", ""},
	{"ErrGRPCCompacted", codes.OutOfRange, "etcdserver: mvcc: required revision has been compacted", ""},
	{"ErrGRPCFutureRev", codes.OutOfRange, "etcdserver: mvcc: required revision is a future revision", ""},
	{"ErrGRPCNoSpace", codes.ResourceExhausted, "etcdserver: mvcc: database space exceeded", ""},
	{"ErrGRPCLeaseNotFound", codes.NotFound, "etcdserver: requested lease not found", ""},
	{"ErrGRPCLeaseExist", codes.FailedPrecondition, "etcdserver: lease already exists", ""},
	{"ErrGRPCLeaseTTLTooLarge", codes.OutOfRange, "etcdserver: too large lease TTL", ""},
	{"ErrGRPCWatchCanceled", codes.Canceled, "etcdserver: watch canceled", neverSent + "api/v3rpc/watch.go (Watch) responds so when the client has canceled the stream, on which nothing can be sent then"},
	{"ErrGRPCMemberExist", codes.FailedPrecondition, "etcdserver: member ID already exist", ""},
	{"ErrGRPCPeerURLExist", codes.FailedPrecondition, "etcdserver: Peer URLs already exists", ""},
	{"ErrGRPCMemberNotEnoughStarted", codes.Unknown, "etcdserver: re-configuration failed due to not enough started members", ""},
	{"ErrGRPCMemberBadURLs", codes.InvalidArgument, "etcdserver: given member URLs are invalid", ""},
	{"ErrGRPCMemberNotFound", codes.NotFound, "etcdserver: member not found", ""},
	{"ErrGRPCMemberNotLearner", codes.FailedPrecondition, "etcdserver: can only promote a learner member", ""},
	{"ErrGRPCLearnerNotReady", codes.FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader", ""},
	{"ErrGRPCTooManyLearners", codes.FailedPrecondition, "etcdserver: too many learner members in cluster", ""},
	{"ErrGRPCClusterIDMismatch", codes.FailedPrecondition, "etcdserver: cluster ID mismatch", neverSent + "members say so to each other; corrupt.go (PeriodicCheck) logs it"},
	{"ErrGRPCRequestTooLarge", codes.InvalidArgument, "etcdserver: request is too large", ""},
	{"ErrGRPCRequestTooManyRequests", codes.Unknown, "etcdserver: too many requests", ""},
	{"ErrGRPCRootUserNotExist", codes.FailedPrecondition, "etcdserver: root user does not exist", ""},
	{"ErrGRPCRootRoleNotExist", codes.FailedPrecondition, "etcdserver: root user does not have root role", ""},
	{"ErrGRPCUserAlreadyExist", codes.FailedPrecondition, "etcdserver: user name already exists", ""},
	{"ErrGRPCUserEmpty", codes.InvalidArgument, "etcdserver: user name is empty", ""},
	{"ErrGRPCUserNotFound", codes.FailedPrecondition, "etcdserver: user name not found", ""},
	{"ErrGRPCRoleAlreadyExist", codes.FailedPrecondition, "etcdserver: role name already exists", ""},
	{"ErrGRPCRoleNotFound", codes.FailedPrecondition, "etcdserver: role name not found", ""},
	{"ErrGRPCRoleEmpty", codes.InvalidArgument, "etcdserver: role name is empty", ""},
	{"ErrGRPCAuthFailed", codes.InvalidArgument, "etcdserver: authentication failed, invalid user ID or password", ""},
	{"ErrGRPCPermissionNotGiven", codes.InvalidArgument, "etcdserver: permission not given", ""},
	{"ErrGRPCPermissionDenied", codes.PermissionDenied, "etcdserver: permission denied", ""},
	{"ErrGRPCRoleNotGranted", codes.FailedPrecondition, "etcdserver: role is not granted to the user", ""},
	{"ErrGRPCPermissionNotGranted", codes.FailedPrecondition, "etcdserver: permission is not granted to the role", ""},
	{"ErrGRPCAuthNotEnabled", codes.FailedPrecondition, "etcdserver: authentication is not enabled", ""},
	{"ErrGRPCInvalidAuthToken", codes.Unauthenticated, "etcdserver: invalid auth token", ""},
	{"ErrGRPCInvalidAuthMgmt", codes.InvalidArgument, "etcdserver: invalid auth management", ""},
	{"ErrGRPCAuthOldRevision", codes.InvalidArgument, "etcdserver: revision of auth store is old", ""},
	{"ErrGRPCNoLeader", codes.Unavailable, "etcdserver: no leader", ""},
	{"ErrGRPCNotLeader", codes.FailedPrecondition, "etcdserver: not leader", ""},
	{"ErrGRPCLeaderChanged", codes.Unavailable, "etcdserver: leader changed", ""},
	{"ErrGRPCNotCapable", codes.FailedPrecondition, "etcdserver: not capable", neverSent + "api/capability.go enables v3 at the start, and in every version that a cluster can have"},
	{"ErrGRPCStopped", codes.Unavailable, "etcdserver: server stopped", ""},
	{"ErrGRPCTimeout", codes.Unavailable, "etcdserver: request timed out", ""},
	{"ErrGRPCTimeoutDueToLeaderFail", codes.Unavailable, "etcdserver: request timed out, possibly due to previous leader failure", ""},
	{"ErrGRPCTimeoutDueToConnectionLost", codes.Unavailable, "etcdserver: request timed out, possibly due to connection lost", ""},
	{"ErrGRPCTimeoutWaitAppliedIndex", codes.Unavailable, "etcdserver: request timed out, waiting for the applied index took too long", ""},
	{"ErrGRPCUnhealthy", codes.Unavailable, "etcdserver: unhealthy cluster", ""},
	{"ErrGRPCCorrupt", codes.DataLoss, "etcdserver: corrupt cluster", ""},
	{"ErrGRPCNotSupportedForLearner", codes.FailedPrecondition, "etcdserver: rpc not supported for learner", ""},
	{"ErrGRPCBadLeaderTransferee", codes.FailedPrecondition, "etcdserver: bad leader transferee", ""},
	{"ErrGRPCWrongDowngradeVersionFormat", codes.InvalidArgument, "etcdserver: wrong downgrade target version format", ""},
	{"ErrGRPCInvalidDowngradeTargetVersion", codes.InvalidArgument, "etcdserver: invalid downgrade target version", ""},
	{"ErrGRPCClusterVersionUnavailable", codes.FailedPrecondition, "etcdserver: cluster version not found during downgrade", ""},
	{"ErrGRPCDowngradeInProcess", codes.FailedPrecondition, "etcdserver: cluster has a downgrade job in progress", ""},
	{"ErrGRPCNoInflightDowngrade", codes.FailedPrecondition, "etcdserver: no inflight downgrade job", neverSent + "v3_server.go (downgradeCancel) logs it, and responds as if there had been one"},
	{"ErrGRPCCanceled", codes.Canceled, "etcdserver: request canceled", neverSent + "server.go (parseProposeCtxErr) and its like respond so when the client has canceled the stream"},
	{"ErrGRPCDeadlineExceeded", codes.DeadlineExceeded, "etcdserver: context deadline exceeded", neverSent + "api/v3rpc/util.go (togRPCError) leaves errors of contexts to gRPC, which has its own text"},
	{"auth.ErrNoPasswordUser", codes.Unknown, "auth: authentication failed, password was given for no password user", ""},
	{"lease.ErrNotPrimary", codes.Unknown, "not a primary lessor", ""},
	{"errors.ErrTimeoutLeaderTransfer", codes.Unknown, "etcdserver: request timed out, leader transfer took too long", ""},
	{"errors.ErrUnknownMethod", codes.Unknown, "etcdserver: unknown method", ""},
	{"concurrency.ErrElectionNoLeader", codes.Unknown, "election: no leader", ""},
	{"concurrency.ErrElectionNotLeader", codes.Unknown, "election: not leader", ""},
	{"v3election.ErrMissingLeaderKey", codes.Unknown, `"leader" field must be provided`, ""},
	{"mvcc.ErrEmptyWatcherRange", codes.OK, "mvcc: watcher range is empty", ""},
	{"mvcc.ErrWatcherDuplicateID", codes.OK, "mvcc: duplicate watch ID provided on the WatchStream", ""},
	{"rangestream-sort", codes.Unimplemented, "RangeStream does not support custom sort orders", ""},
	{"rangestream-filter", codes.Unimplemented, "RangeStream does not support revision filters", ""},
	{"grpc-recv-limit", codes.ResourceExhausted, "grpc: received message larger than max", ""},
	{unmapped, codes.Unknown, "", ""},
	{"(rule) context errors", codes.DeadlineExceeded, "context deadline exceeded", ""},
}

// Tally counts the methods and errors that were reached.
type Tally struct {
	Requests int
	Methods  map[string]int
	Rows     map[string]int
	// Others counts errors that have no row.
	Others map[string]int
	// Known counts known differences by their ids.
	Known map[string]int
}

func newTally() *Tally {
	return &Tally{Methods: map[string]int{}, Rows: map[string]int{}, Others: map[string]int{}, Known: map[string]int{}}
}

// count adds a response that both servers gave.
func (t *Tally) count(r *Request, response *Response) {
	if len(response.Asked) == 0 {
		t.Requests += r.weight()
		t.Methods[r.Method] += r.weight()
	}
	if r.Method == watchMethod {
		// Calls of other services within a stream.
		for _, message := range r.Messages {
			if other, ok := methodOf(message); ok {
				t.Methods[other]++
				t.Methods[r.Method]--
			}
		}
	}
	if response.Code != codes.OK {
		t.countError(response.Code, response.Text)
	}
	for _, failed := range response.Errors {
		t.countError(failed.code, failed.text)
	}
	for _, method := range response.Asked {
		t.Requests++
		t.Methods[method]++
	}
	for _, reason := range response.Reasons {
		t.countReason(reason)
	}
}

func (t *Tally) countError(code codes.Code, text string) {
	for _, row := range rows {
		if row.code == code && (row.text == text || (row.name == "grpc-recv-limit" && strings.HasPrefix(text, row.text))) {
			t.Rows[row.name]++
			return
		}
	}
	if code == codes.Unknown {
		t.Rows[unmapped]++
	}
	t.Others[fmt.Sprintf("%s: %q", code, text)]++
}

// withoutCode returns the text of a reason. If a user may not watch a key, the reason has the form of an error of Go's
// gRPC.
func withoutCode(reason string) string {
	if _, text, ok := strings.Cut(reason, " desc = "); ok {
		return text
	}
	return reason
}

func (t *Tally) countReason(reason string) {
	reason = withoutCode(reason)
	for _, row := range rows {
		if row.text == reason {
			t.Rows[row.name]++
			return
		}
	}
	t.Others[fmt.Sprintf("canceled: %q", reason)]++
}

// merge adds the counts of another Tally.
func (t *Tally) merge(other *Tally) {
	t.Requests += other.Requests
	for _, both := range [][2]map[string]int{
		{t.Methods, other.Methods}, {t.Rows, other.Rows}, {t.Others, other.Others}, {t.Known, other.Known},
	} {
		for name, count := range both[1] {
			both[0][name] += count
		}
	}
}

// table returns the lines to print, one for each method and each row.
func (t *Tally) table() []string {
	lines := []string{fmt.Sprintf("%d requests", t.Requests)}
	sorted := func(title string, counts map[string]int) {
		var names []string
		for name := range counts {
			names = append(names, name)
		}
		sort.Strings(names)
		for _, name := range names {
			lines = append(lines, fmt.Sprintf("%s %7d  %s", title, counts[name], name))
		}
	}
	sorted("method    ", t.Methods)
	for _, row := range rows {
		line := fmt.Sprintf("error      %7d  %s", t.Rows[row.name], row.name)
		if row.note != "" {
			line += ": " + row.note
		}
		lines = append(lines, line)
	}
	sorted("other     ", t.Others)
	sorted("difference", t.Known)
	return lines
}

// missing returns the methods and errors that were reached less often than wanted. Errors that etcd never sends are
// left out.
func (t *Tally) missing(wanted int) []string {
	var lines []string
	for _, method := range methodsOf() {
		if t.Methods[method] < wanted {
			lines = append(lines, fmt.Sprintf("%s: %d", method, t.Methods[method]))
		}
	}
	for _, row := range rows {
		if !strings.HasPrefix(row.note, neverSent) && t.Rows[row.name] < wanted {
			lines = append(lines, fmt.Sprintf("%s: %d", row.name, t.Rows[row.name]))
		}
	}
	return lines
}

// methodsOf returns all methods.
func methodsOf() []string {
	all := []string{rangeStreamMethod, watchMethod, keepAliveMethod, snapshotMethod, observeMethod, healthMethod + "Watch"}
	for _, method := range methods {
		if !slices.Contains(all, method) {
			all = append(all, method)
		}
	}
	sort.Strings(all)
	return all
}
