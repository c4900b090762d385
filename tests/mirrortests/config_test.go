package mirrortests

import (
	"errors"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage"
)

func TestConfigurationFaultsAreAllNamed(t *testing.T) {
	t.Parallel()
	err := raidstorage.Config{
		Backends:    []raidstorage.Backend{{Name: "a"}, {Name: "a"}, {}},
		WriteQuorum: 4, StartQuorum: -1, ReadPolicy: 9, Force: []string{"z"}, RetryMin: -1,
	}.Validate()
	invalid, ok := errors.AsType[*raidstorage.InvalidError](err)
	if !ok {
		t.Fatalf("got %v, want *InvalidError", err)
	}
	for _, part := range []string{"has no name", "two backends", "no Open", "WriteQuorum 4", "StartQuorum -1", "ReadPolicy",
		"StateDir", `"z"`, "negative"} {
		if !strings.Contains(invalid.Reason, part) {
			t.Errorf("%q does not mention %q", invalid.Reason, part)
		}
	}
	if _, err := raidstorage.Open(t.Context(), raidstorage.Config{}); err == nil {
		t.Error("Open accepts an empty configuration")
	}
}
