// Package compat contains only tests. They hold the second and third of the project's promises:
//
//  1. Safe defaults come first. A default that causes a wrong result, a loss or a leak is changed, whatever was documented.
//  2. A program that follows the user documentation of the last release keeps working, and its clusters upgrade host by host.
//     An exception needs a gain for users, and an upgrade step.
//  3. What any release has stored opens whole in every later one, unchanged or through a tested migration.
//
// Each directory in testdata is named after a release and was produced by that release.
// The tests that run zeoraid need the build tag long or interop, and those of clusters and of Python need interop.
//
// # Stored data
//
// The file data.tar.gz of every release holds what it has stored: data files with their checksums, damage marks and notes, also
// below a codec; state directories, generations, and the databases that a mirror remembers; backup archives with their consistent
// points and undecided timelines; the decisions, staged data and saved histories of a restore; the state of a cluster and of its
// embedded etcd; certificates; and the journal of zeoraid-undelete. The listings authorities.txt, restore-notes.txt and
// undelete-journal.txt also describe stored data. Never edit or delete any of these. Each test unpacks the directory that it needs.
//
// # Interfaces
//
// Only the last release has listings of its interfaces, with one promise per line: the Go and Python APIs, commands, flags,
// JSON, metrics, the audit trail, on-event calls, configuration keys, the lines of zeoraid show, and the protocols between
// hosts, for caching proxies and for read-ahead. The tests themselves list exit statuses, the status line, admin routes and the
// proofs of the admin token.
//
// Additions pass, except for new Go names, and new calls that an older peer would reject. A line that no longer holds fails
// a test. To change an interface deliberately, delete its line in the same commit. If the user documentation showed it, add the
// upgrade step to the changelog. Never edit a testdata/*.conf file that a release lists.
//
// # Releases
//
//	caf7991   0.1.0
//	9a3ea3e   0.2.0
//	7f20e3d   0.3.0
//	816529c   0.4.0
//	4aebd6a   0.5.0
//	d1719e9   0.6.0
//	0fd1441   0.7.0
//	021788d6  0.8.0
//	8aa451a6  0.9.0
//	1e149d77  0.10.0
//
// # Adding a Go name
//
// testdata/next-api.txt lists the part of the Go API that no release has yet, in the format of a release's
// api.txt. TestNewAPIIsListed fails, and prints the lines to add or remove, unless the list is exact. It covers
// the constants, variables, functions, types, fields and methods of every package that another module can
// import, except the examples. A listed name may change until it is released.
//
// # Adding a release
//
// First extend the tests with what the release introduced: a new testdata/*.conf file for
// new keys, the tables of routes and exit statuses, and the scenarios for new state and
// new calls between hosts. Then run them in the release's own source tree. From the module
// root, with REV set to the release's commit or tag:
//
//	src=$(mktemp -d)
//	git archive "$REV" | tar -x -C "$src" --exclude tests/compat
//	cp -r tests/compat "$src/tests/"
//	export RAIDSTORAGE_ETCD=$(.ci/etcd) RAIDSTORAGE_PYTHON=$(.ci/python requirements.txt)
//	export RAIDSTORAGE_ZOPE=$(.ci/python requirements-zope.txt)
//	RAIDSTORAGE_RELEASE=$REV go test -C "$src" -count=1 -tags interop ./tests/compat
//	from=$src/tests/compat/testdata/$REV to=$PWD/tests/compat/testdata/$REV
//	mkdir "$to" && cp "$from"/*.txt "$to"
//	(cd "$from" && find */ ! -type d | LC_ALL=C sort |
//		tar -c -T - --format=gnu --hard-dereference --mtime=@0 --mode=644 --owner=0 --group=0 --numeric-owner |
//		gzip -9n >"$to/data.tar.gz")
//
// With GNU tar and gzip, equal files yield an equal archive, whatever their dates, owners and order.
// Check that it is small, and that the files in $from contain no path of the machine that made them.
// Stored state must also work on any later date, and on an earlier one.
// Then delete the previous release's listings of interfaces, remove the released lines from testdata/next-api.txt, and add the
// previous release to the older ones in .ci/full-only.
// Set releasedCommit in tests/interop and tests/recoverytests, whose clusters mix this release with the last one, and the
// commit in .ci/containers and packaging/orchestration/release.py, from which the chart is upgraded.
package compat
