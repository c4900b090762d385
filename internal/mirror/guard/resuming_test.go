package guard_test

import (
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/zeoraid/raidstorage/internal/mirror/guard"
)

func TestResumedBlobKeepsTheBytesThatCameWithTheFailure(t *testing.T) {
	t.Parallel()
	first := iotest.DataErrReader(io.MultiReader(strings.NewReader("the "), iotest.ErrReader(errors.New("bad sector"))))
	blob := guard.Resuming(io.NopCloser(first), func(error) io.ReadCloser { return io.NopCloser(strings.NewReader("the photo")) })
	defer blob.Close()
	if got, err := io.ReadAll(blob); string(got) != "the photo" || err != nil {
		t.Errorf("read %q (%v)", got, err)
	}
}
