package zeoserver_test

import (
	"bytes"
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeowire"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/storage"
)

// TestMetadataThatPythonTakes is kept byte for byte, and clients get what they can read.
func TestMetadataThatPythonTakes(t *testing.T) {
	t.Parallel()
	// {"n": 2**70, "s": {1}} and {"n": datetime.date(2026, 12, 18)}, by zodbpickle
	for _, pickled := range []string{
		"\x80\x03}(X\x01\x00\x00\x00n\x8a\x09\x00\x00\x00\x00\x00\x00\x00\x00\x40X\x01\x00\x00\x00scbuiltins\nset\n]K\x01a\x85Ru.",
		"\x80\x03}X\x01\x00\x00\x00ncdatetime\ndate\nC\x04\x07\xea\x0c\x12\x85Rs.",
	} {
		dict, err := (&zeowire.Decoder{Encoding: zeowire.Pickle}).Value([]byte(pickled))
		if err != nil {
			t.Fatal(err)
		}
		for _, sent := range []zeowire.Value{dict, data(pickled)} {
			s := memstorage.New("mem")
			c := serve(t, serving(s)).connect(t)
			c.queue("tpc_begin", number(1), data("u"), data("d"), sent, zeowire.None(), text(" "))
			c.queue("storea", oid(1), tid(0), data("x"), number(1))
			c.must("vote", number(1))
			c.must("tpc_finish", number(1))
			for txn, err := range s.Iterate(t.Context(), 0, storage.MaxTID) {
				if err != nil || string(txn.Extension) != pickled {
					t.Errorf("the extension is %q, %v", txn.Extension, err)
				}
			}
			id := c.must("iterator_start", zeowire.None(), zeowire.None())
			items, _ := c.must("iterator_next", id).Items()
			whole, _ := items[4].Get(zeowire.WholeExtension)
			if b, _ := whole.Bytes(); !bytes.Equal(b, []byte(pickled)) || !items[4].ReadBy(zeowire.Pickle, false) {
				t.Errorf("the iterated extension is %v", items[4])
			}
			entries, _ := c.must("undoInfo", number(0), number(-9), zeowire.None()).Items()
			if n, ok := entries[0].Get("n"); !ok || n.IsNone() || !entries[0].ReadBy(zeowire.Pickle, false) {
				t.Errorf("the undo log has %v", entries)
			}
		}
	}
}
