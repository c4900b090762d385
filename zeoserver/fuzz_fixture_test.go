package zeoserver_test

import (
	"github.com/zeoraid/raidstorage/internal/zeo/zeowire"
	"github.com/zeoraid/raidstorage/storage"
)

// conversations returns valid message sequences.
func conversations() [][]zeowire.Message {
	call := func(name string, args ...zeowire.Value) zeowire.Message {
		return zeowire.Call(zeowire.IntID(1), name, args...)
	}
	begin := zeowire.AsyncCall("tpc_begin", number(1), data("u"), data("d"), zeowire.Dict(zeowire.Entry("k", text("v"))), zeowire.None(), text(" "))
	store := zeowire.AsyncCall("storea", oid(1), tid(0), data("x"), number(1))
	vote, finish, abort := call("vote", number(1)), call("tpc_finish", number(1)), call("tpc_abort", number(1))
	now := tid(storage.MaxTID)
	return [][]zeowire.Message{
		{begin, store, vote, finish, call("loadBefore", oid(1), now), call("history", oid(1), number(3))},
		{begin, store, vote, abort, begin, vote},
		{begin, zeowire.AsyncCall("checkCurrentSerialInTransaction", oid(1), tid(3), number(1)), vote},
		{begin, zeowire.AsyncCall("deleteObject", oid(1), tid(3), number(1)), vote, finish},
		{begin, zeowire.AsyncCall("undoa", data("AAAAAAAAAAE="), number(1)), vote},
		{begin, zeowire.AsyncCall("restorea", oid(1), tid(9), zeowire.None(), tid(3), number(1)), vote, abort},
		{begin, zeowire.AsyncCall("storeBlobStart"), zeowire.AsyncCall("storeBlobChunk", data("blob")),
			zeowire.AsyncCall("storeBlobEnd", oid(2), tid(0), data("x"), number(1)), vote, finish, call("sendBlob", oid(2), tid(3))},
		{call("iterator_start", zeowire.None(), zeowire.None()), call("iterator_next", number(0)), call("iterator_record_start", number(0), tid(3)),
			call("iterator_record_next", number(1)), zeowire.AsyncCall("iterator_gc", zeowire.List(number(0), number(1)))},
		{call("get_info"), call("getInvalidations", tid(1)), call("lastTransaction"), call("new_oids", number(4)), call("server_status")},
		{call("record_iternext", zeowire.None()), call("loadSerial", oid(1), tid(3)), call("getTid", oid(1)), zeowire.KeepAlive()},
		{call("undoInfo", number(0), number(-20), zeowire.Dict(zeowire.Entry("user_name", data("u")))), call("undoLog", number(0), number(-2))},
		{call("pack", zeowire.Float(1e9), zeowire.Bool(true)), call("pack", zeowire.Float(1e9), zeowire.Bool(false)), call("set_client_label", text("l"))},
	}
}
