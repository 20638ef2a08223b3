package actors

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/asynkron/protoactor-go/actor"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"kagami/internal/clock"
)

func TestRestartDelayDoublesUpToLimit(t *testing.T) {
	for _, tc := range []struct {
		name     string
		failures int
		want     time.Duration
	}{
		{name: "first", failures: 1, want: 100 * time.Millisecond},
		{name: "fourth", failures: 4, want: 800 * time.Millisecond},
		{name: "capped", failures: 12, want: 30 * time.Second},
		{name: "never overflows", failures: 1000, want: 30 * time.Second},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if got := restartDelay(tc.failures); got != tc.want {
				t.Errorf("got %s, want %s", got, tc.want)
			}
		})
	}
}

// An actor keeps being restarted beyond protoactor's default limit of ten failures.
func TestPanicIsLoggedAndRestarted(t *testing.T) {
	core, logs := observer.New(zap.ErrorLevel)
	synctest.Test(t, func(t *testing.T) {
		system := NewSystem(zap.New(core))
		starts := 0
		receive := func(c actor.Context) {
			switch c.Message().(type) {
			case *actor.Started:
				starts++
			case string:
				panic("boom")
			case int:
				c.Respond(starts)
			}
		}
		child := Props(clock.Wall{}, zap.New(core), func() actor.Actor { return actor.ReceiveFunc(receive) })
		parent := Props(clock.Wall{}, zap.NewNop(), func() actor.Actor {
			var pid *actor.PID
			return actor.ReceiveFunc(func(c actor.Context) {
				switch c.Message().(type) {
				case *actor.Started:
					pid = c.Spawn(child)
				case string, int:
					c.Forward(pid)
				}
			})
		})
		pid := system.Root.Spawn(parent)
		const panics = 15
		for range panics {
			system.Root.Send(pid, "panic")
			time.Sleep(restartDelayMax + time.Second)
		}
		got, err := system.Root.RequestFuture(pid, 1, time.Second).Result()
		if err != nil {
			t.Fatal(err)
		}
		if got != panics+1 {
			t.Errorf("started %v times, want %d", got, panics+1)
		}
		if err := system.Root.StopFuture(pid).Wait(); err != nil {
			t.Fatal(err)
		}
		system.Shutdown()
	})
	if n := logs.FilterMessage("actor panicked and will be restarted").Len(); n != 15 {
		t.Errorf("%d panics logged, want 15", n)
	}
}

// An actor still receives messages while its children stop. It must not spawn a child then,
// because that child would never be stopped.
func TestNoChildIsSpawnedWhileStopping(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		system := NewSystem(zap.NewNop())
		hold := make(chan struct{})
		child := func() actor.Actor {
			return actor.ReceiveFunc(func(c actor.Context) {
				if _, ok := c.Message().(*actor.Stopping); ok {
					<-hold
				}
			})
		}
		spawned := 0
		pid := system.Root.Spawn(Props(clock.Wall{}, zap.NewNop(), func() actor.Actor {
			return actor.ReceiveFunc(func(c actor.Context) {
				switch c.Message().(type) {
				case string, *actor.Terminated: // the partition supervisor replaces a child when it ends
					c.Spawn(Props(clock.Wall{}, zap.NewNop(), child))
					spawned++
				}
			})
		}))
		system.Root.Send(pid, "spawn")
		synctest.Wait()
		stopped := system.Root.StopFuture(pid)
		synctest.Wait()
		requested := system.Root.RequestFuture(pid, "spawn", time.Second)
		synctest.Wait()
		close(hold)
		if err := stopped.Wait(); err != nil {
			t.Fatal(err)
		}
		if spawned != 1 {
			t.Errorf("%d children, want 1", spawned)
		}
		if a, err := requested.Result(); err != nil {
			t.Fatal(err)
		} else if _, ok := a.(RequestFailed); !ok {
			t.Errorf("got %v, want RequestFailed", a)
		}
		system.Shutdown()
	})
}
