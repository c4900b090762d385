//go:build interop

package interop_test

import (
	"os"
	"regexp"
)

// difference is a test case that our server is known not to pass.
type difference struct {
	name   string           // regular expression
	only   func(suite) bool // the runs that it applies to; nil for all
	reason string
}

func (d difference) applies(s suite, name string) bool {
	return regexp.MustCompile(d.name).MatchString(name) && (d.only == nil || d.only(s))
}

// differences lists the cases of ZODB's and ZEO's tests that do not pass, each with its reason. A
// listed case that passes fails the test, so that the list stays accurate.
func differences() []difference {
	zeo5 := func(s suite) bool { return s.python == "RAIDSTORAGE_PYTHON5" }
	root := func(suite) bool { return os.Geteuid() == 0 }
	mirror := func(s suite) bool { return s.kind == inMirror }
	byClients := func(s suite) bool { return !s.serverMerges }
	noFile := func(s suite) bool { return s.kind != inFile }
	return []difference{
		// These fail with ZEO's own server too.
		{name: `^nagios_rst$`, only: zeo5,
			reason: "fails in ZEO 5.4 itself: the text uses a name that it does not define"},
		{name: `^blob_transaction_txt`, only: root,
			reason: "wants a PermissionError, which root does not get"},

		// These inspect the internals of ZEO's server, not its behavior toward clients.
		{name: `^dynamic_server_ports_test$|^test_sync\.SyncTests\.test_server_sync$`,
			reason: "looks at Python objects of ZEO's server in the same process"},
		{name: `^testZEO\.client_labels$|TimeoutTests\.checkTimeout$`,
			reason: "wants a line of ZEO's log in ZEO's words; ours is structured"},

		// Our server does better than these expect.
		{name: `^zeo-fan-out_test$`,
			reason: "wants caches dropped when the server behind restarts; ours knows that nothing was missed"},
		{name: `^testZEO\.client_has_newer_data_than_server$`, only: mirror,
			reason: "puts an old file in place; the mirror finds its member old and recovers it, so nothing is lost"},
		{name: `^testZEO\.invalidate_client_cache_entry_on_server_commit_error$`,
			reason: "gives a cache a transaction that the log has not, and wants the old data from it; ours has it dropped"},

		// These need the classes of the objects in the server.
		{name: `\.(test|check)Undo(Multiple)?ConflictResolution(Reversed)?$`, only: byClients,
			reason: "an undo that must be resolved, and not over BTrees: only clients have the classes; protocol 5 has them resolve stores only"},

		// These make the client write to the server's blob directory (shared-blob-dir). Only a
		// single file has one; each backend of a mirror has its own.
		{name: `^testZEO\.BlobWritableCacheTests\.check(Load|Store)Blob`, only: noFile,
			reason: "shared blob directory"},
		{name: `^ZODB\.tests\.testblob\.(ClientStorageSharedBlobs|(commit_from|do_not|is_blob|loadblob|savepoint_|test_blob_file).*#2$)`, only: noFile,
			reason: "shared blob directory"},
		{name: `^blob_(connection|importexport|transaction)_txt#2$`, only: noFile,
			reason: "shared blob directory"},

		// These depend on details of FileStorage.
		{name: `^ZODB\.tests\.testblob\.is_blob_record`, only: mirror,
			reason: "counts on 1 being the first oid; a mirror skips those that its members may have given out"},
	}
}
