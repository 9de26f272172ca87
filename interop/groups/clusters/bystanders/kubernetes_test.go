package bystanders

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"quorate/interop/harness/cluster"
)

const (
	pods      = 20_000
	podBytes  = 16_000
	podPrefix = "/registry/pods/default/"
)

// storePods copies one real pod in the store. All names are equally long, so the protobuf stays valid.
func storePods(t *testing.T, c *cluster.Cluster, api *cluster.APIServer) {
	name := func(number int) string { return fmt.Sprintf("pod-%05d", number) }
	_, err := api.Call("POST", "serviceaccounts", `{"metadata":{"name":"default"}}`)
	c.Must(err)
	_, err = api.Call("POST", "pods", fmt.Sprintf(`{"metadata":{"name":%q,"annotations":{"a":"%x"}},"spec":{"containers":[{"name":"c","image":"c"}]}}`,
		name(0), random(podBytes/2)))
	c.Must(err)
	stored, err := c.Leader().Client().Get(t.Context(), podPrefix+name(0))
	c.Must(err)
	apply(t, c.Leader(), pods, func(n int) clientv3.Op {
		return clientv3.OpPut(podPrefix+name(n), strings.ReplaceAll(string(stored.Kvs[0].Value), name(0), name(n)))
	})
}

// awaitPods waits until the server's cache has all pods. For the version 0 it responds only from there.
func awaitPods(t *testing.T, api *cluster.APIServer) {
	last := fmt.Sprintf("pods?resourceVersion=0&fieldSelector=metadata.name=pod-%05d", pods-1)
	for deadline := time.Now().Add(3 * time.Minute); ; time.Sleep(500 * time.Millisecond) {
		var list struct{ Items []json.RawMessage }
		text, err := api.Call("GET", last, "")
		if err == nil && json.Unmarshal(text, &list) == nil && len(list.Items) == 1 {
			return
		} else if time.Now().After(deadline) {
			t.Fatalf("kube-apiserver does not have the last pod: %v %s", err, text)
		}
	}
}

func TestAPIServerRestarts(t *testing.T) {
	const leaseSecs = 3
	c := cluster.New(t, nil, q, q, q)
	c.Start()
	restarting := c.StartAPIServer()
	storePods(t, c, restarting)
	second := c.StartAPIServer()
	awaitPods(t, second)
	awaitPods(t, restarting)

	defer noElection(t, c)()
	defer watchOver(t, "the second kube-apiserver", 5*time.Second, second.CreateConfigMap)()
	// The list may go to any member, so each has a holder.
	for _, m := range c.Members {
		session, err := concurrency.NewSession(m.Client(), concurrency.WithTTL(leaseSecs))
		c.Must(err)
		defer session.Close()
		lock := concurrency.NewMutex(session, "/locks/"+m.Name)
		c.Must(lock.Lock(t.Context()))
		defer watchOver(t, "the holder of a lock at "+m.Name, leaseSecs*time.Second, func() error {
			response, err := m.Client().Txn(t.Context()).If(lock.IsOwner()).Then(clientv3.OpPut("guarded", "")).Commit()
			if err == nil && !response.Succeeded {
				err = concurrency.ErrSessionExpired
			}
			return err
		})()
	}
	restarting.Kill()
	began := time.Now()
	restarting.Start()
	awaitPods(t, restarting)
	t.Logf("kube-apiserver had its %d pods again after %s", pods, time.Since(began).Round(100*time.Millisecond))
	// A lease that was not renewed would end meanwhile.
	time.Sleep(leaseSecs * time.Second)
}
