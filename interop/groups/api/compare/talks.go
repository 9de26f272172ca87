package compare

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
)

// snapshot requests a snapshot. The two files differ, so only the messages, the length and the digest are checked.
func snapshot() Request {
	return Request{Method: snapshotMethod, Talk: func(t *Target, r *Request) Response {
		var response Response
		ctx, cancel := t.context(r)
		defer cancel()
		stream, err := etcdserverpb.NewMaintenanceClient(t.Conns[r.At]).Snapshot(ctx, &etcdserverpb.SnapshotRequest{})
		if err != nil {
			response.fail(err)
			return response
		}
		var last []byte
		digest, wrong, versions, remaining := sha256.New(), 0, map[string]bool{}, uint64(0)
		for number := 0; ; number++ {
			message, err := stream.Recv()
			if errors.Is(err, io.EOF) {
				break
			}
			if err != nil {
				response.fail(err)
				return response
			}
			if number > 1 && message.RemainingBytes != remaining-min(remaining, uint64(len(message.Blob))) {
				wrong++
			}
			digest.Write(last)
			last, remaining = message.Blob, message.RemainingBytes
			versions[fmt.Sprintf("%q header %t", message.Version, message.Header != nil)] = true
		}
		response.Lines = append(response.Lines, fmt.Sprintf("%v, %d steps wrong, digest right %t, %d to come", versions, wrong,
			string(digest.Sum(nil)) == string(last), remaining))
		return response
	}}
}

// askAll makes one request after the other, until one fails.
func (t *Target) askAll(requests ...Request) Response {
	return t.continued(Response{}, requests...)
}

// continued adds the responses of further requests to a response.
func (t *Target) continued(response Response, requests ...Request) Response {
	for number := range requests {
		one := t.Ask(&requests[number])
		response.Lines = append(response.Lines, one.String())
		response.Reasons = append(response.Reasons, one.Reasons...)
		if one.Code != 0 {
			response.Errors = append(response.Errors, failure{one.Code, one.Text})
		}
		if one.Last != nil {
			response.Last = one.Last
		}
		response.Asked = append(response.Asked, requests[number].Method)
	}
	return response
}
