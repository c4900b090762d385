package member

import (
	"errors"
	"strings"
	"testing"
)

func TestLocalErrorOfTheMemberSuggestsNoLossOfItsData(t *testing.T) {
	t.Parallel()
	for text, rename := range map[string]bool{
		"open member/snap/db: permission denied":      false,
		"write member/wal/0: no space left on device": false,
		"wal: crc mismatch":                           true,
	} {
		if hint := stateDir("/state").exitHint(errors.New(text)); strings.Contains(hint, "rename") != rename {
			t.Errorf("%s: got the hint %q", text, hint)
		}
	}
}
