package heal

import (
	"io"
	"testing"
)

func TestClientGetsADamagedBlobOnlyIfItIsTheBestThatExists(t *testing.T) {
	t.Parallel()
	for damage, isServed := range map[DamagedBlobError]bool{{}: true, {Postponed: true}: false, {Padded: true}: false} {
		if end := EndOfBlob(t.Context(), &damage); (end == io.EOF) != isServed {
			t.Errorf("%#v: a client's read ends with %v", damage, end)
		}
		if EndOfBlob(ForCopy(t.Context()), &damage) == io.EOF {
			t.Errorf("%#v: a copy takes the blob for intact", damage)
		}
	}
}
