package kafkacli

import (
	"bytes"
	"testing"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// run calls a tool and returns what it printed.
func run(t *testing.T, f func(Streams) int) (code int, stdout, stderr string) {
	t.Helper()
	var out, errs bytes.Buffer
	code = f(Streams{Out: &out, Err: &errs})
	return code, out.String(), errs.String()
}
