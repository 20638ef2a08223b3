// Package virtual runs a test on virtual time, with its network in memory. An hour of waiting then takes
// seconds, durations are exact, and a busy machine changes neither.
//
// [Run] starts a process for each test, because libraries pool timers and a timer must not pass from one
// testing/synctest bubble to another. Inside the test:
//
//   - The clock advances only while all goroutines wait for a channel, a timer or the network. A goroutine that
//     waits for a mutex stops it, and so does a loop without a pause. Run reports the former.
//   - time.Sleep is exact, so a test may sleep and may assert on durations.
//   - t.Run and t.Parallel are not allowed. Call Run inside each subtest instead.
//   - Every goroutine must end with the test.
//   - A cluster has one node, because the nodes of a larger one do not use package network.
package virtual

import (
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"kagami/internal/network"
	"kagami/test/memnet"
)

// childVariable holds the name of the test that a process was started for. A node would warn about a
// name that begins with KAGAMI_.
const childVariable = "VIRTUAL_TEST_NAME"

// stragglerTime lets goroutines end that only wait for a timer, such as protoactor's dead-letter throttle.
const stragglerTime = 10 * time.Minute

// TestHost is the name of the host of all connections whose context selects no other.
const TestHost = "test"

var current *memnet.Network

// Network returns the network of the running test, or nil outside [Run].
func Network() *memnet.Network { return current }

// Run runs f on virtual time, in parallel with other tests. Call it once, as the only statement of a test or
// subtest: the code around it runs in both processes. The clock starts at the real time.
func Run(t *testing.T, f func(*testing.T)) {
	t.Helper()
	if os.Getenv(childVariable) != t.Name() {
		t.Parallel()
		runChild(t)
		return
	}
	// The first use of package signal starts goroutines that never end, so it must not happen in the bubble.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGUSR2)
	go reportStoppedClock(t.Context().Done())
	now := time.Now().Truncate(time.Second).Add(time.Second)
	synctest.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(now))
		current = memnet.New()
		network.Default = current.Host(TestHost)
		http.DefaultTransport = &http.Transport{DialContext: network.Dial, DisableKeepAlives: true}
		t.Cleanup(func() { time.Sleep(stragglerTime) })
		f(t)
	})
}
