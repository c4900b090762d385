package zeowire_test

import (
	"bytes"
	"encoding/hex"
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
)

// The pickles are zodbpickle's output for the Python expressions, with protocol 3 and fast set, as
// in ZEO's client.
func TestMetadataValuesRoundTrip(t *testing.T) {
	t.Parallel()
	const none, server, both = 0, 1, 2 // which of Python's peers read it as a pickle
	for _, c := range []struct {
		python, pickle, text string
		readers              int
	}{
		{`2**127+5`, "80038a1105000000000000000000000000000080002e", `170141183460469231731687303715884105733`, both},
		{`-2**70`, "80038a090000000000000000c02e", `-1180591620717411303424`, both},
		{`2**63`, "80038a090000000000000080002e", `9223372036854775808`, both},
		{`-2**63-1`, "80038a09ffffffffffffff7fff2e", `-9223372036854775809`, both},
		{`frozenset("a")`, "8003636275696c74696e730a66726f7a656e7365740a5d5801000000616185522e", `frozenset(["a"])`, server},
		{`{1}`, "8003636275696c74696e730a7365740a5d4b016185522e", `set([1])`, server},
		{`bytearray(b"xy")`, "8003636275696c74696e730a6279746561727261790a4302787985522e", `bytearray(b"xy")`, server},
		{`1+2j`, "8003636275696c74696e730a636f6d706c65780a473ff000000000000047400000000000000086522e", `complex(1, 2)`, server},
		{`range(3)`, "8003636275696c74696e730a72616e67650a4b004b034b0187522e", `range(0, 3, 1)`, server},
		{`datetime.date(2026,12,18)`, "8003636461746574696d650a646174650a430407ea0c1285522e", `2026-12-18`, none},
		{`datetime.datetime(2026,12,18,17,5,9)`, "8003636461746574696d650a6461746574696d650a430a07ea0c1211050900000085522e", `2026-12-18 17:05:09`, none},
		{`datetime.datetime(2026,1,2,tzinfo=datetime.timezone.utc)`, "8003636461746574696d650a6461746574696d650a430a07ea0102000000000000636461746574696d650a74696d657a6f6e650a636461746574696d650a74696d6564656c74610a4b004b004b008752855286522e", `2026-01-02 00:00:00`, none},
		{`datetime.timedelta(1,2)`, "8003636461746574696d650a74696d6564656c74610a4b014b024b0087522e", `timedelta(1, 2, 0)`, none},
		{`decimal.Decimal("1.50")`, "800363646563696d616c0a446563696d616c0a5804000000312e353085522e", `Decimal("1.50")`, none},
		{`uuid.UUID(int=5)`, "800363757569640a555549440a29817d5803000000696e744b0573622e", `UUID(){"int": 5}`, none},
		{`[{"x": frozenset([2**64])}]`, "80035d7d580100000078636275696c74696e730a66726f7a656e7365740a5d8a0900000000000000000161855273612e", `[{"x": frozenset([18446744073709551616])}]`, server},
		{`2**64-1`, "80038a09ffffffffffffffff002e", `18446744073709551615`, both},
	} {
		pickled, err := hex.DecodeString(c.pickle)
		if err != nil {
			t.Fatal(err)
		}
		d := zeowire.Decoder{Encoding: zeowire.Pickle}
		v, err := d.Value(pickled)
		if err != nil {
			t.Errorf("%s: %v", c.python, err)
			continue
		}
		if got, err := zeowire.AppendPickle(nil, v.Clone()); err != nil || !bytes.Equal(got, pickled) {
			t.Errorf("%s is written as %q, %v", c.python, got, err)
		}
		if v.String() != c.text {
			t.Errorf("%s is shown as %s, not %s", c.python, v, c.text)
		}
		if a, b := v.ReadBy(zeowire.Pickle, true), v.ReadBy(zeowire.Pickle, false); a != (c.readers >= server) || b != (c.readers == both) {
			t.Errorf("%s is read by a server: %v, by a client: %v", c.python, a, b)
		}
		packed, err := zeowire.AppendMsgpack(nil, v)
		if (err == nil) != v.ReadBy(zeowire.Msgpack, true) {
			t.Errorf("%s as MessagePack: %v", c.python, err)
		}
		if err == nil {
			m := zeowire.Decoder{Encoding: zeowire.Msgpack}
			if again, err := m.Value(packed); err != nil || !again.Equal(v) {
				t.Errorf("%s as MessagePack is %v, %v", c.python, again, err)
			}
		}
	}
}
