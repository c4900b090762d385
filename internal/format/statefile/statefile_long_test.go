//go:build long

package statefile

import (
	"strings"
	"testing"
)

func TestNothingIsWrittenThatCannotBeReadAgain(t *testing.T) {
	if _, err := Encode(strings.Repeat("x", MaxSize)); err == nil {
		t.Error("a file above the limit was encoded")
	}
}
