package main

import (
	"bufio"
	"fmt"
	"os"
	"time"
)

func check(name string, got, want any) {
	if fmt.Sprint(got) == fmt.Sprint(want) {
		fmt.Println("ok", name)
	} else {
		fmt.Printf("FAIL %s: got %v, want %v\n", name, got, want)
	}
}

// must ends the program if a call fails that no check expects to fail. Later checks would only fail for the same
// reason.
func must[T any](response T, err error) T {
	if err != nil {
		fmt.Printf("FAIL an unexpected error: %v\n", err)
		os.Exit(1)
	}
	return response
}

func done(err error) {
	must(0, err)
}

// waitUntil waits until `holds` returns true, and checks it. The time limit is longer than a new leader keeps an
// expired lease.
func waitUntil(name string, holds func() bool) {
	deadline := time.Now().Add(patience)
	for !holds() && time.Now().Before(deadline) {
		time.Sleep(20 * time.Millisecond)
	}
	check(name, holds(), true)
}

// haveLeaderKilled asks scenario.py to kill the leader, and returns when that is done.
func haveLeaderKilled() {
	fmt.Println("kill leader")
	if response := must(bufio.NewReader(os.Stdin).ReadString('\n')); response != "killed\n" {
		check("the leader is killed", response, "killed")
	}
}
