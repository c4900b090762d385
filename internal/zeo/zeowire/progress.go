package zeowire

// Progress is a method of package zeoserver, which offers it under the same key in the reply to
// get_info. It has no arguments. From then on the server calls the client's method of that name, with
// a [CallKind], a few times a second while a long call of that kind makes progress.
const Progress = "raidstorage_progress"

// CallKind groups the calls of a connection that run in order, so that each waits for those before it.
// The values are part of the protocol.
type CallKind int

// The kinds of calls.
const (
	OtherCall  CallKind = 0 // its progress is not reported
	VoteCall   CallKind = 1
	FinishCall CallKind = 2
	ScanCall   CallKind = 3 // reads the log or an object's history
)

// KindOf returns the kind of a method.
func KindOf(method string) CallKind {
	switch method {
	case Vote:
		return VoteCall
	case TPCFinish:
		return FinishCall
	case History, UndoLog, ExactUndoLog, UndoInfo, RecordIternext, IteratorStart, IteratorNext, IteratorRecordStart, IteratorRecordNext, SearchStart:
		return ScanCall
	}
	return OtherCall
}
