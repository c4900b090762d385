package zeowire_test

import (
	"reflect"
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// The fast path and the general decoder must agree on every call that differs from a usual one in
// one byte or in its length.
func TestLoadFastPathMatchesTheGeneralDecoder(t *testing.T) {
	t.Parallel()
	for _, enc := range []zeowire.Encoding{zeowire.Pickle, zeowire.Msgpack} {
		w := zeowire.Writer{Encoding: enc}
		if err := w.LoadBefore(zeowire.LoadID(0x0102030405060708, tid), 0x0102030405060708, tid); err != nil {
			t.Fatal(err)
		}
		usual := w.Bytes()[4:]
		short, long := zeowire.Decoder{Encoding: enc}, zeowire.Decoder{Encoding: enc, MaxDepth: 64} // an explicit limit disables the fast path
		agree := func(body []byte) {
			t.Helper()
			got, err := short.Message(body)
			want, wantErr := long.Message(body)
			if !reflect.DeepEqual(got, want) || !reflect.DeepEqual(err, wantErr) {
				t.Errorf("%v %q: %v, %v, want %v, %v", enc, body, got, err, want, wantErr)
			}
		}
		agree(usual)
		for i := range usual {
			body := append([]byte(nil), usual...)
			for b := range 256 {
				body[i] = byte(b)
				agree(body)
			}
			agree(usual[:i])
		}
		agree(append(append([]byte(nil), usual...), 0))
		if m, err := short.Message(usual); err != nil || m.Name != zeowire.LoadBefore || m.ID != zeowire.LoadID(0x0102030405060708, tid) {
			t.Errorf("%v: %v, %v", enc, m, err)
		}
		short.MaxBytes = int64(len(usual) / 4)
		if _, err := short.Message(usual); err == nil {
			t.Errorf("%v: a limit does not hold", enc)
		}
	}
}
