package pickleref

import (
	"bytes"
	"compress/zlib"
	"encoding/binary"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/zeoraid/raidstorage/storage"
)

// compressParts returns the compressed record that consists of head, n times the middle, and tail.
func compressParts(head, middle string, n int, tail string) []byte {
	out := bytes.NewBufferString(compressed)
	w, _ := zlib.NewWriterLevel(out, zlib.BestSpeed) // neither the level nor a buffer can fail
	w.Write([]byte(head))
	repeated := []byte(middle)
	for range n {
		w.Write(repeated)
	}
	w.Write([]byte(tail))
	w.Close()
	return out.Bytes()
}

func TestStreamFindsWhatAnExpandedRecordHas(t *testing.T) {
	t.Parallel()
	describe := func(s *Scanner) string {
		rest, err := s.m.runRecord()
		found := fmt.Sprint(s.m.refs, s.Omitted(), s.Foreign(), rest, err == nil)
		for i := range s.Foreign() {
			found += s.ForeignDatabase(i) + s.ForeignClass(i)
		}
		return found
	}
	for _, g := range readGolden(t) {
		var expanded, streamed Scanner
		if err := expanded.m.init(g.record); err != nil {
			t.Fatal(err)
		}
		var err error
		if streamed.m.stream, err = newStream(compressParts(string(g.record), "", 0, "")); err != nil {
			t.Fatal(err)
		}
		if got, want := describe(&streamed), describe(&expanded); got != want {
			t.Errorf("%s: got %s, want %s", g.name, got, want)
		}
	}
}

// The test is not parallel, because it measures the allocations of the process.
func TestLargeCompressedRecordIsScannedWithoutExpandingIt(t *testing.T) {
	const size = 32 << 20
	const head = "\x80\x03cmodule\nClass\n.\x80\x03}(X\x01\x00\x00\x00aC\x08\x00\x00\x00\x00\x00\x00\x00\x01QX\x01\x00\x00\x00b"
	const tail = "X\x04\x00\x00\x00lastC\x08\x00\x00\x00\x00\x00\x00\x00\x02Qu."
	length := string(binary.LittleEndian.AppendUint32(nil, size))
	filler := strings.Repeat("x", 128)
	for name, record := range map[string][]byte{
		"one string":   compressParts(head+"B"+length, filler, size/128, tail),
		"one line":     compressParts(head+"V", filler, size/128, "\n"+tail),
		"many strings": compressParts(head+"]", "C\x80"+filler+"a", size/128, tail),
	} {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		oids, err := new(Scanner).StrictReferences(nil, record)
		runtime.ReadMemStats(&after)
		if err != nil || !slices.Equal(oids, []storage.OID{1, 2}) {
			t.Errorf("%s: got %v, %v", name, oids, err)
		}
		if allocated := after.TotalAlloc - before.TotalAlloc; allocated > size/2 {
			t.Errorf("%s: the scan allocates %d bytes", name, allocated)
		}
		if key := Name(record, 2); key != "last" {
			t.Errorf("%s: the reference is called %q", name, key)
		}
		if _, err := Check(record[:len(record)/2]); err == nil {
			t.Errorf("%s: nothing is wrong with a part of it", name)
		}
		record[len(record)-1]++
		if _, err := References(nil, record); err == nil {
			t.Errorf("%s: a wrong checksum goes unnoticed", name)
		}
	}
}

func TestScannerReusesItsDecompressorAlsoAfterDamage(t *testing.T) {
	record := compressParts("\x80\x03cmodule\nClass\n.\x80\x03", "", 0, "C\x08\x00\x00\x00\x00\x00\x00\x00\x01Q.")
	var s Scanner
	scan := func() {
		if oids, err := s.StrictReferences(nil, record); err != nil || !slices.Equal(oids, []storage.OID{1}) {
			t.Fatalf("got %v, %v", oids, err)
		}
	}
	for length := len(compressed); length < len(record); length++ {
		if _, err := s.StrictReferences(nil, record[:length]); err == nil {
			t.Errorf("nothing is wrong with its first %d bytes", length)
		}
		scan()
	}

	const scans = 1000
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	for range scans {
		scan()
	}
	runtime.ReadMemStats(&after)
	if each := (after.TotalAlloc - before.TotalAlloc) / scans; each > 4<<10 {
		t.Errorf("a scan of %d bytes allocates %d", len(record), each)
	}
}
