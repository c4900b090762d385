package pickleref

import (
	"bytes"
	"compress/zlib"
	"testing"
)

func TestOnlyRecordsThatHideTheirClassAreOpaque(t *testing.T) {
	const blob, other = "\x80\x03cZODB.blob\nBlob\nq\x00.\x80\x03N.", "\x80\x03cBTrees.Length\nLength\nq\x00.\x80\x03K\x00."
	compress := func(record string) string {
		out := bytes.NewBufferString(compressed)
		w := zlib.NewWriter(out)
		w.Write([]byte(record))
		w.Close()
		return out.String()
	}
	for record, want := range map[string]bool{
		"":                        false,
		blob:                      false,
		other:                     false,
		"cm\nC\nq\x01.N.":         false, // protocol 1
		"((U\x01mU\x01CtNt.N.":    false,
		compress(other):           false,
		compress(blob):            true,
		compress(".h8003"):        true,
		".e\x17\x93\x02":          true,
		"gAAAAABk":                true, // a wrapper without a marker
		"\x80\x00\x00\x00\x00d\n": true,
		"N.\x93\x17":              true,
	} {
		if got := Opaque([]byte(record)); got != want {
			t.Errorf("Opaque(%q) = %v", record, got)
		}
	}
}
