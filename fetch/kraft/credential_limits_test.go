package kraft

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kbin"
)

func TestCredentialWithAnOversizedFieldIsSkipped(t *testing.T) {
	for sizes, want := range map[[4]int]int{
		{1024, 1024, 1024, 1024}: 1, {1025, 1, 1, 1}: 0, {1, 1025, 1, 1}: 0, {1, 1, 1025, 1}: 0, {1, 1, 1, 1025}: 0,
	} {
		record := kbin.AppendInt8(kbin.AppendCompactBytes(nil, make([]byte, sizes[0])), 1)
		for _, size := range sizes[1:] {
			record = kbin.AppendCompactBytes(record, make([]byte, size))
		}
		loaded := credentialImage()
		require.NoError(t,
			loaded.applyCredential(11, &recordReader{Reader: kbin.Reader{Src: kbin.AppendInt32(record, 4096)}}))
		require.Len(t, loaded.credentials, want, "sizes %v", sizes)
	}
}
