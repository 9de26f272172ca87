// Command failover is a scenario for Go's client and its package concurrency. During its work the leader is killed.
//
// It has two parts. In a scheduler, two workers have sessions, one of them is elected and holds a mutex, and a third
// worker dies. In a bank, tellers make transfers with software transactions, and an auditor watches them.
//
// With the word v2 it is a scenario for Go's client of the v2 API (v2.go).
//
//	failover [v2] ENDPOINT...
package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
)

const (
	// ttlSeconds is longer than the restart of a member. The client gives up a session if it could not renew it for this
	// time.
	ttlSeconds = 8
	// patience is far longer than an election.
	patience         = 30 * time.Second
	scenarioTimeout  = 100 * time.Second
	transfersMin     = 20
	electionName     = "scheduler"
	mutexName        = "migration"
	workers          = "workers/"
	electedValue     = "worker-1 at 10.0.0.1"
	proclaimedValue  = "worker-1 at 10.0.0.9"
	callTimeout      = 3 * time.Second
	rivalTriesAtMost = 3 * time.Second
)

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), scenarioTimeout)
	defer cancel()
	if os.Args[1] == "v2" {
		runV2(ctx, os.Args[2:])
		return
	}
	first, second := connect(), connect()
	session := must(concurrency.NewSession(first, concurrency.WithTTL(ttlSeconds)))
	rival := must(concurrency.NewSession(second, concurrency.WithTTL(ttlSeconds)))
	forsaken := must(concurrency.NewSession(second, concurrency.WithTTL(ttlSeconds)))
	for name, of := range map[string]*concurrency.Session{"1": session, "2": rival, "3": forsaken} {
		must(first.Put(ctx, workers+name, "busy", clientv3.WithLease(of.Lease())))
	}
	forsaken.Orphan()

	election := concurrency.NewElection(session, electionName)
	done(election.Campaign(ctx, electedValue))
	check("the first candidate is elected", string(must(election.Leader(ctx)).Kvs[0].Value), electedValue)
	others := concurrency.NewElection(rival, electionName)
	observed := observe(ctx, others)
	elected := make(chan error, 1)
	go func() { elected <- others.Campaign(ctx, "worker-2") }()

	mutex := concurrency.NewMutex(session, mutexName)
	done(mutex.Lock(ctx))
	check("the first worker holds the mutex", isOwner(ctx, first, mutex), true)
	check("another session cannot lock the mutex", tryLock(ctx, rival), concurrency.ErrLocked)

	start := openAccounts(ctx, first)
	audit := startAuditor(ctx, second, start)
	var staff []*teller
	for number := range tellers {
		staff = append(staff, startTeller(ctx, []*clientv3.Client{first, second}[number], number))
	}
	waitUntil("money moves", func() bool { return allMade(staff, nil, transfersMin) })

	haveLeaderKilled()
	before := []int{staff[0].made(), staff[1].made()}
	waitUntil("it moves on", func() bool { return allMade(staff, before, transfersMin) })
	waitUntil("the forsaken worker is gone at last", func() bool { return !exists(ctx, first, workers+"3") })

	for number, teller := range staff {
		teller.end()
		row := must(first.Get(ctx, teller.key)).Kvs[0]
		check(fmt.Sprintf("teller %d: each transfer was made once", number), fmt.Sprint(string(row.Value), " ", row.Version), fmt.Sprint(teller.last, " ", teller.last))
		waitUntil(fmt.Sprintf("teller %d: the auditor has seen the last one", number), func() bool { return len(audit.sawTransfers(teller.key)) >= teller.last })
		check(fmt.Sprintf("teller %d: and every one before it, in order", number), audit.sawTransfers(teller.key), upTo(teller.last))
		check(fmt.Sprintf("teller %d: at the revision that was acknowledged", number), unseen(teller, audit), []int{})
	}
	audit.mutex.Lock()
	check("the watch has each revision once, complete and in order", audit.wrong, []string{})
	for _, name := range names {
		check("the auditor's balances are right for "+name, audit.books[accounts+name], string(must(first.Get(ctx, accounts+name)).Kvs[0].Value))
	}
	audit.mutex.Unlock()

	check("the renewed sessions have not ended", fmt.Sprint(alive(session), alive(rival)), "true true")
	check("the workers with renewed sessions are still registered", fmt.Sprint(exists(ctx, first, workers+"1"), exists(ctx, first, workers+"2")), "true true")
	check("the mutex still has its holder", isOwner(ctx, first, mutex), true)
	check("another session still cannot lock the mutex", tryLock(ctx, rival), concurrency.ErrLocked)
	check("the elected candidate still leads", must(election.Leader(ctx)).Kvs[0].CreateRevision, election.Rev())
	select {
	case err := <-elected:
		check("the second candidate was not elected", err, "no response yet")
	default:
	}

	done(election.Proclaim(ctx, proclaimedValue))
	done(election.Resign(ctx))
	select {
	case err := <-elected:
		check("the second candidate is elected next", err, nil)
	case <-time.After(patience):
		check("the second candidate is elected next", "not yet", nil)
	}
	last := "worker-2"
	waitUntil("the observer learns of it", func() bool { seen := observed(); return seen[len(seen)-1] == last })
	check("the observer sees all proclaimed values", observed(), []string{electedValue, proclaimedValue, last})
	done(mutex.Unlock(ctx))
	check("another session can lock the released mutex", tryLock(ctx, rival), nil)
	done(session.Close())
	check("a worker that closes its session is removed at once", exists(ctx, second, workers+"1"), false)
	fmt.Println("end")
}

func connect() *clientv3.Client {
	return must(clientv3.New(clientv3.Config{Endpoints: os.Args[1:], DialTimeout: callTimeout, Logger: zap.NewNop()}))
}

func openAccounts(ctx context.Context, client *clientv3.Client) int64 {
	var puts []clientv3.Op
	for _, name := range names {
		puts = append(puts, clientv3.OpPut(accounts+name, strconv.Itoa(account)))
	}
	return must(client.Txn(ctx).Then(puts...).Commit()).Header.Revision
}

// observe returns a function that returns all proclaimed values so far. Repeated values are dropped, because a resumed
// observer may see a value again.
func observe(ctx context.Context, election *concurrency.Election) func() []string {
	values := make(chan []string, 1)
	values <- []string{""}
	responses := election.Observe(ctx)
	go func() {
		for response := range responses {
			seen := <-values
			if value := string(response.Kvs[0].Value); value != seen[len(seen)-1] {
				seen = append(seen, value)
			}
			values <- seen
		}
	}()
	return func() []string {
		seen := <-values
		values <- seen
		if len(seen) == 1 {
			return seen
		}
		return seen[1:]
	}
}

// tryLock tries to lock the mutex like another process, and unlocks it if that succeeds.
func tryLock(ctx context.Context, session *concurrency.Session) error {
	ctx, cancel := context.WithTimeout(ctx, rivalTriesAtMost)
	defer cancel()
	mutex := concurrency.NewMutex(session, mutexName)
	err := mutex.TryLock(ctx)
	if err == nil {
		return mutex.Unlock(ctx)
	}
	if errors.Is(err, concurrency.ErrLocked) {
		return concurrency.ErrLocked
	}
	return err
}

// isOwner checks that the mutex is still owned. Its transaction also reads the key, because etcd treats a transaction
// without operations as serializable.
func isOwner(ctx context.Context, client *clientv3.Client, mutex *concurrency.Mutex) bool {
	return must(client.Txn(ctx).If(mutex.IsOwner()).Then(clientv3.OpGet(mutex.Key())).Commit()).Succeeded
}

func exists(ctx context.Context, client *clientv3.Client, key string) bool {
	return must(client.Get(ctx, key)).Count == 1
}

func alive(session *concurrency.Session) bool {
	select {
	case <-session.Done():
		return false
	default:
		return true
	}
}

// allMade is true if each teller has made at least `more` transfers since `before`.
func allMade(staff []*teller, before []int, more int) bool {
	for place, teller := range staff {
		least := more
		if before != nil {
			least += before[place]
		}
		if teller.made() < least {
			return false
		}
	}
	return true
}

// unseen lists the acknowledged transfers that the auditor did not see, or saw at another revision.
func unseen(t *teller, a *auditor) []int {
	a.mutex.Lock()
	defer a.mutex.Unlock()
	numbers := []int{}
	for number, revision := range t.acknowledged {
		if a.seenAt[t.key][number] != revision {
			numbers = append(numbers, number)
		}
	}
	return numbers
}

func upTo(last int) []string {
	var numbers []string
	for number := 1; number <= last; number++ {
		numbers = append(numbers, strconv.Itoa(number))
	}
	return numbers
}
