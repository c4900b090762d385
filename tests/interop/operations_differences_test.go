//go:build interop

package interop_test

// intendedDifference is a way in which zeoraid answers differently from runzeo, on every path.
type intendedDifference struct {
	text     string            // its item in docs/reference/compatibility.md
	outcomes map[string]string // of zeoraid, by line of testdata/operations.txt
}

// sameOutcome returns one outcome for several lines.
func sameOutcome(outcome string, calls ...string) map[string]string {
	outcomes := make(map[string]string)
	for _, call := range calls {
		outcomes[call] = outcome
	}
	return outcomes
}

func intendedDifferences() []intendedDifference {
	const refused, undoError = "ServerException(StorageError)", "ServerException(UndoError)"
	return []intendedDifference{
		{"An argument of the wrong type, or an oid or tid that does not have 8 bytes, raises `TypeError`. `runzeo` raises various errors, or accepts the value.",
			sameOutcome("TypeError", `s.loadBefore(PAGE, b"short")`, `s.getTid(None)`, `s.history(b"short")`, `found("user_name")`,
				`tids(s.iterator(1))`, `tids(s.iterator(b"short"))`, `vote(store(b"short", z64))`, `vote(store(PAGE, b"short"))`,
				`vote(step(s.checkCurrentSerialInTransaction, 1, T3))`, `vote(step(s.deleteObject, 1, T3))`, `vote(blob(FILE, b"short"))`,
				`vote(store(PAGE, T3), tid=b"short")`)},
		{"`history(None)` raises `POSKeyError`, where an assertion fails in `runzeo`.",
			sameOutcome("POSKeyError", `s.history(None)`)},
		{"A malformed undo id is an `UndoError`. `runzeo` raises various other errors, or ignores text after a valid id.",
			sameOutcome(undoError, `vote(step(s.undo, T3))`, `vote(step(s.undo, b""))`, `vote(step(s.undo, undo_id(T3) + b"more"))`,
				`db.undo(db.history(z64)[0]["tid"]), transaction.commit()`)},
		{"An undo id may be a `str`.",
			sameOutcome("['PAGE']", `vote(step(s.undo, undo_id(T3).decode()))`)},
		{"The server refuses some [undos of changes to blobs](#conflict-resolution).",
			sameOutcome("MultipleUndoErrors", `edit(file=Blob(b"1")), upload(b"2"), upload(b"3"), db.undo(undo_ids(2)[1]), transaction.commit()`)},
		{"In a filter of `undoInfo`, a `Prefix` also matches bytes, and does not match a missing key. `runzeo` fails on both.",
			map[string]string{
				`found({"path": Prefix("/site")})`:      `[b'T5']`,
				`found({"path": Prefix("/si")})`:        `[]`,
				`found({"user_name": Prefix("/site")})`: `[b'T3', b'T2']`,
			}},
		{"A transaction with blobs has a smaller `size` in the undo log, because `runzeo` writes the record of each blob twice.",
			sameOutcome("True", `s.undoLog(6, 7)[0]["size"] < 850`)},
		{"A transaction with an extension also has a smaller `size`, because `zeoraid` pickles the extension more compactly.",
			sameOutcome("214", `s.undoLog(0, 1)[0]["size"]`)},
		{"`record_iternext` skips a deleted object, where `runzeo` raises `POSKeyError`.",
			sameOutcome("'COUNTER'", `s.record_iternext(GONE)[0]`)},
		{"The server refuses what would damage the file: an empty record, a tid that is not later than the last one, and a restored record whose tid is not that of its transaction.",
			sameOutcome(refused, `vote(store(PAGE, T3, b""))`, `vote(store(PAGE, T3), tid=T2)`,
				`vote(step(s.restore, PAGE, T2, RECORD, "", None), tid=T8)`, `vote(step(s.restore, PAGE, T8, RECORD, "", None))`)},
		{"`restore` stores the data if the earlier transaction that it names does not exist. `runzeo` raises `UndoError`.",
			sameOutcome("[]", `vote(step(s.restore, PAGE, T8, RECORD, "", after(T2)), tid=T8)`)},
		{"A user, description or extension of 64 KiB or more is a `StorageError`, and not its subclass `FileStorageError`.",
			sameOutcome(refused, `vote(store(PAGE, T3), user="x" * 70000)`, `vote(store(PAGE, T3), description="x" * 70000)`,
				`vote(store(PAGE, T3), extension={"x": "x" * 70000})`)},
		{"An extension may contain dates, for which `runzeo` closes the connection.",
			sameOutcome("[]", `vote(store(PAGE, T3), extension={"day": datetime.date(2020, 1, 1)})`)},
		{"The server refuses a [pack time in the future](packs.md#pack-times).",
			sameOutcome(refused, `s.pack(time.time() + 86400)`)},
		// The table has no concurrent pack. The tests of package zeoserver cover this.
		{"An iterator that a pack overtakes raises `Unsupported`, or continues with packed transactions. That of `runzeo` keeps reading the old file.", nil},
		// The table has no restart and no ZEO backend. The tests of rules C9 and K6 cover these.
		{"Each start of a mirror that has data skips 262,144 oids, because clients may have prefetched them from another server.", nil},
		{"If a backend is a ZEO server, a pack to the present can add a transaction that rewrites the root object unchanged.", nil},
		// The backend does not name the transaction, and a search of its log for each one would hold up all commits.
		{"If a backend is a ZEO server, a refused undo of several transactions can raise `MultipleUndoErrors` instead of `UndoError`, or the reverse.", nil},
	}
}
