package daemon

import (
	"fmt"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/status"
)

// Failure formats the error of a call, so that the errors of two servers can be compared.
func Failure(err error) string {
	return fmt.Sprintf("%s: %q", status.Code(err), status.Convert(err).Message())
}

// Header formats the header of a response without the values that always differ between two servers.
func Header(h *etcdserverpb.ResponseHeader) string {
	if h == nil {
		return "no header"
	}
	return fmt.Sprintf("revision %d, ids %v", h.Revision, h.ClusterId != 0 && h.MemberId != 0 && h.RaftTerm != 0)
}
