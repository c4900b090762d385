package zeoserver_test

import (
	"math"
	"testing"

	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/zeoserver"
)

func TestUndoInfoComparesAsPythonDoes(t *testing.T) {
	t.Parallel()
	pickled := func(p string) zeowire.Value {
		v, err := (&zeowire.Decoder{Encoding: zeowire.Pickle}).Value([]byte("\x80\x03" + p + "."))
		noError(t, err)
		return v
	}
	one, two, float := number(1), number(2), zeowire.Float
	a, b := zeowire.Entry("a", one), zeowire.Entry("b", two)
	huge := pickled("\x8a\x09\x00\x00\x00\x00\x00\x00\x00\x00\x40") // 2**70
	c := serve(t, zeoserver.Config{}).connect(t)
	for i, test := range []struct {
		stored, wanted zeowire.Value
		equal          bool
	}{
		{one, float(1), true},
		{one, zeowire.Bool(true), true},
		{float(math.Copysign(0, -1)), zeowire.Bool(false), true},
		{float(math.Inf(1)), float(math.Inf(1)), true},
		{float(math.NaN()), float(math.NaN()), false},
		{number(1<<53 + 1), float(1 << 53), false},
		{huge, float(1 << 70), true},
		{one, text("1"), false},
		{text("x"), data("x"), false},
		{data("x"), pickled("cbuiltins\nbytearray\nC\x01x\x85R"), true},
		{zeowire.List(one), zeowire.List(float(1)), true},
		{zeowire.List(one), zeowire.Tuple(one), false},
		{zeowire.Dict(a, b), zeowire.Dict(b, a), true},
		{zeowire.Dict(a, b), zeowire.Dict(a), false},
		{zeowire.Dict(a), zeowire.Dict(a, b), false},
		{pickled("cbuiltins\nset\n](K\x01K\x02e\x85R"), pickled("cbuiltins\nfrozenset\n](K\x02K\x01e\x85R"), true},
		{pickled("cbuiltins\nset\n](K\x01K\x02e\x85R"), pickled("cbuiltins\nset\n](K\x01K\x03e\x85R"), false},
		{pickled("cdatetime\ndate\nC\x04\x07\xea\x0c\x12\x85R"), text("2026-12-18"), true}, // as the entry shows it
	} {
		key := number(int64(i)) // keys need not be strings
		c.queue("tpc_begin", one, data(""), data(""), zeowire.Dict(zeowire.Pair{Key: key, Value: test.stored}), zeowire.None(), text(" "))
		c.queue("storea", oid(uint64(i)), tid(0), data("x"), one)
		c.must("vote", one)
		c.must("tpc_finish", one)
		found, _ := c.must("undoInfo", number(0), number(-20), zeowire.Dict(zeowire.Pair{Key: key, Value: test.wanted})).Items()
		if (len(found) == 1) != test.equal {
			t.Errorf("the filter %v finds %d transactions with %v", test.wanted, len(found), test.stored)
		}
	}
}
