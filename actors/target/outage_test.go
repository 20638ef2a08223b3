package target

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestOutageIsStoredOnceItLastsAndOutlivesTheController(t *testing.T) {
	at := func(seconds int64) time.Time { return time.Unix(seconds, 0) }
	w := outageWatch{upAt: at(1)}
	require.Zero(t, w.observe(at(10), false, 0))
	require.Zero(t, w.observe(at(11), true, 0))
	require.Zero(t, w.observe(at(25), false, 0))
	require.EqualValues(t, 11_000, w.observe(at(26), false, 0))

	next := outageWatch{upAt: at(30)}
	require.EqualValues(t, 11_000, next.observe(at(31), false, 11_000))
	require.EqualValues(t, 11_000, next.observe(at(50), false, 11_000))
	require.Zero(t, next.observe(at(56), true, 11_000))
}
