package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync"
)

// job holds the key=value arguments. Every job takes bootstrap, name (the client id) and topic.
//
// "produce" takes count, from, codec and mode (plain or idempotent). Record i has key k<i mod 7>,
// value v<i> and header n=<i>. It prints "acked PARTITION OFFSET VALUE" for each record.
//
// "transact" takes id, group and input. It commits c0 to c2, aborts a0 and a1, and commits c3 and
// c4. It then copies five records from partition 0 of input as p<value> and commits their offset,
// and copies five more in an aborted transaction. Finally a second producer takes over the
// transactional id, and the first prints "fenced ERROR".
//
// "members" takes group and reads "join NAME" and "leave NAME" from standard input. It prints
// "record NAME PARTITION OFFSET VALUE" and "left NAME". With isolation=read_committed, the members
// use that isolation level.
//
// "members" with roles=true runs long-lived applications with default settings instead. NAME is the
// role: "producer" and "transactional" keep writing the values 0, 1, ... to the topic TOPIC-NAME,
// and "classic" and "consumer" consume TOPIC in the group TOPIC-NAME with that protocol. After an
// error, each application retries with the same client instance.
//
// "peek" takes group. With the library's default settings for commits, it reads one record, or at most one of each
// partition, and closes the consumer. It prints "read PARTITION OFFSET" for each record.
//
// "admin" takes records, group and phase (make or remove). It prints "did STEP DETAIL..." for each
// step, or "lacks STEP" if the library does not support it.
type job struct {
	settings map[string]string

	mu sync.Mutex
}

func parse(args []string) (*job, error) {
	j := &job{settings: map[string]string{}}
	for _, arg := range args {
		k, v, ok := strings.Cut(arg, "=")
		if !ok {
			return nil, fmt.Errorf("not key=value: %s", arg)
		}
		j.settings[k] = v
	}
	return j, nil
}

func (j *job) text(key string) string { return j.settings[key] }

func (j *job) bootstrap() []string { return strings.Split(j.text("bootstrap"), ",") }

func (j *job) readCommitted() bool { return j.text("isolation") == "read_committed" }

func (j *job) number(key string) int {
	n, _ := strconv.Atoi(j.text(key)) // The arguments come from a test and are trusted.
	return n
}

// emit prints one line of output. It is safe for concurrent use.
func (j *job) emit(fields ...any) {
	j.mu.Lock()
	defer j.mu.Unlock()
	fmt.Println(fields...)
}

// testRecord is a record in a form that is independent of the client library.
type testRecord struct{ key, value, header string }

func (j *job) records() []testRecord {
	var out []testRecord
	for i := j.number("from"); len(out) < j.number("count"); i++ {
		out = append(out, testRecord{fmt.Sprint("k", i%7), fmt.Sprint("v", i), fmt.Sprint(i)})
	}
	return out
}

// transactions lists the first three transactions of the "transact" job.
var transactions = []struct {
	values []string
	commit bool
}{{[]string{"c0", "c1", "c2"}, true}, {[]string{"a0", "a1"}, false}, {[]string{"c3", "c4"}, true}}

// recordsPerCopy is the number of input records that the "transact" job copies per transaction.
const recordsPerCopy = 5

// members reads "join NAME" and "leave NAME" commands from standard input, and starts or stops a
// group member for each. It returns when the input is closed.
func members(ctx context.Context, j *job, run func(context.Context, *job, string) error) error {
	ctx, cancel := context.WithCancel(ctx)
	var all sync.WaitGroup
	defer all.Wait()
	defer cancel()
	leave := map[string]func(){}
	failed := make(chan error, 1)
	commands := make(chan string)
	go func() {
		defer close(commands)
		for in := bufio.NewScanner(os.Stdin); in.Scan(); {
			commands <- in.Text()
		}
	}()
	for {
		select {
		case err := <-failed:
			return err
		case <-ctx.Done():
			return nil
		case command, ok := <-commands:
			if !ok {
				return nil
			}
			what, name, _ := strings.Cut(command, " ")
			if what == "leave" {
				leave[name]()
				continue
			}
			member, stop := context.WithCancel(ctx)
			leave[name] = stop
			all.Go(func() {
				if err := run(member, j, name); err != nil {
					select {
					case failed <- fmt.Errorf("member %s: %w", name, err):
					default:
					}
					return
				}
				j.emit("left", name)
			})
		}
	}
}

// step prints the result of one step of the "admin" job, or returns its error.
func (j *job) step(name string, err error, detail ...any) error {
	if err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	j.emit(append([]any{"did", name}, detail...)...)
	return nil
}

var errNotFenced = errors.New("the old producer was not fenced and could commit")
