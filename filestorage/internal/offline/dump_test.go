package offline_test

import (
	"bytes"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/filestorage"
	"github.com/zeoraid/raidstorage/internal/testkit/filefixture"
)

// Class names are chosen by clients, and therefore untrusted.
func TestAClassNameForgesNoLine(t *testing.T) {
	t.Parallel()
	s := filefixture.Temp(t)
	module := "a\x1b[2J\u0085"
	filefixture.Put(t, s, 1, "\x80\x02X"+string(rune(len(module)))+"\x00\x00\x00"+module+"X\x08\x00\x00\x00b\n! dama\x93.N.")
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	for _, json := range []bool{false, true} {
		var out bytes.Buffer
		if _, err := filestorage.Dump(t.Context(), s.Name(), &out, filestorage.InspectOptions{JSON: json}); err != nil {
			t.Fatal(err)
		}
		if !strings.Contains(out.String(), "dama") || strings.ContainsAny(out.String(), "\x1b\u0085") || strings.Contains(out.String(), "\n!") {
			t.Errorf("json=%v: %q", json, out.String())
		}
	}
}
