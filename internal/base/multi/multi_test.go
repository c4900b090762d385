package multi_test

import (
	"errors"
	"io"
	"testing"

	"github.com/zeoraid/raidstorage/internal/base/multi"
)

func TestErrorsReadAsOneLineAndUnwrap(t *testing.T) {
	t.Parallel()
	err := multi.Append(multi.Append(nil, io.EOF), io.ErrClosedPipe)
	if got, want := err.Error(), "EOF; io: read/write on closed pipe"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
	if !errors.Is(err, io.EOF) || !errors.Is(err, io.ErrClosedPipe) {
		t.Errorf("%v does not match both of its errors", err)
	}
}

func TestValues(t *testing.T) {
	t.Parallel()
	if err := multi.Values(map[string]error{}); err != nil {
		t.Errorf("no errors: got %v", err)
	}
	if err := multi.Values(map[string]error{"b1": io.EOF}); !errors.Is(err, io.EOF) {
		t.Errorf("one error: got %v", err)
	}
}
