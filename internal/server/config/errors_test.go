package config_test

import (
	"errors"
	"io/fs"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/zeoraid/raidstorage/internal/server/config"
	"github.com/zeoraid/raidstorage/internal/testkit/configtest"
)

// These templates insert a faulty text in line 3, within <zeo>, or at the end, from line 6.
const (
	inServer = "<zeo>\naddress 8100\n%s\n</zeo>\n<mappingstorage 1/>\n"
	atEnd    = "<zeo>\naddress 8100\n</zeo>\n<mappingstorage 1/>\n\n%s\n"
)

type faultCase struct {
	name     string
	template string // inServer or atEnd; "" if text is the whole file
	text     string
	want     []string
	// python is true if ZConfig accepts the file that we reject.
	python bool
}

func (c faultCase) file() string {
	if c.template == "" {
		return c.text
	}
	return strings.Replace(c.template, "%s", c.text, 1)
}

func one(s string) []string { return []string{s} }

func faultCases() []faultCase {
	const keys = "valid choices: address, read-only, invalidation-queue-size, invalidation-age, transaction-timeout, " +
		"client-conflict-resolution, msgpack, pid-filename, max-message-size, max-connections, client-memory, read-only-pack, read-ahead, allow-python2-data, early-votes, monitor-address, authentication-protocol, " +
		"authentication-database, authentication-realm, client-certificates"
	return []faultCase{
		{name: "key misspelled", template: inServer, text: "read-onyl true",
			want: one(`zeo.conf:3: unknown key "read-onyl" in <zeo>; did you mean read-only?`)},
		{name: "key unlike all", template: inServer, text: "colour red",
			want: one(`zeo.conf:3: unknown key "colour" in <zeo>; ` + keys)},
		{name: "key twice", template: inServer, text: "msgpack on\nMsgpack off",
			want: one("zeo.conf:4: msgpack appears in <zeo> twice, first in line 3")},
		{name: "no boolean", template: inServer, text: "read-only maybe",
			want: one(`zeo.conf:3: read-only: "maybe" is not a boolean; use yes, true, on, no, false or off`)},
		{name: "no integer", template: inServer, text: "invalidation-queue-size 1.5",
			want: one(`zeo.conf:3: invalidation-queue-size: "1.5" is not an integer`)},
		{name: "integer out of range", template: inServer, text: "invalidation-queue-size -1", python: true,
			want: one("zeo.conf:3: invalidation-queue-size: -1 is not between 0 and 10000000")},
		{name: "huge integer", template: inServer, text: "invalidation-queue-size 99999999999999999999", python: true,
			want: one(`zeo.conf:3: invalidation-queue-size: "99999999999999999999" is out of range`)},
		{name: "no number", template: inServer, text: "invalidation-age soon",
			want: one(`zeo.conf:3: invalidation-age: "soon" is not a number`)},
		{name: "directory missing", template: inServer, text: "pid-filename /no/such/dir/zeo.pid",
			want: one(`zeo.conf:3: pid-filename: the directory of "/no/such/dir/zeo.pid" does not exist; create it, or mount its disk`)},
		{name: "old authentication", template: inServer, text: "authentication-protocol digest",
			want: one("zeo.conf:3: authentication-protocol: ZEO 5 and later have no password authentication; use <ssl>")},
		{name: "port", template: inServer, text: "address localhost:65536", // unlike ZEO, we accept a second address
			want: one("zeo.conf:3: address: port 65536 is not between 0 and 65535")},
		{name: "ssl without files", template: inServer, text: "<ssl>\nauthenticate DYNAMIC\npassword-function a.b\n</ssl>",
			want: []string{
				"zeo.conf:3: <ssl> needs the key certificate",
				"zeo.conf:4: authenticate: DYNAMIC is not supported; name a file or directory of certificates",
				"zeo.conf:5: password-function: Python functions are not supported; store the key without a password",
			}},
		{name: "ssl with missing files", template: inServer, text: "<ssl>\ncertificate nowhere.pem\nauthenticate nowhere.pem\n</ssl>",
			want: one("zeo.conf:3: <ssl>: open nowhere.pem: no such file or directory")},
		{name: "ssl twice", template: inServer, text: "<ssl>\ncertificate nowhere.pem\nauthenticate nowhere.pem\n</ssl>\n<ssl/>",
			want: []string{
				"zeo.conf:3: <ssl>: open nowhere.pem: no such file or directory",
				"zeo.conf:7: <zeo> has two sections <ssl>, the first in line 3",
			}},
		{name: "undefined", template: inServer, text: "pid-filename ${nope}.pid",
			want: one("zeo.conf:3: pid-filename: $nope is not defined")},
		{name: "lone dollar", template: inServer, text: "pid-filename a$",
			want: one(`zeo.conf:3: pid-filename: a lone "$" at the end; write "$$" for a dollar sign`)},
		{name: "open brace", template: inServer, text: "pid-filename ${a",
			want: one(`zeo.conf:3: pid-filename: no "}" follows "${a"`)},
		{name: "default for a variable", template: inServer, text: "pid-filename $(PIDFILE|zeo.pid)",
			want: one(`zeo.conf:3: pid-filename: no ")" follows "$(PIDFILE"`)},
		{name: "no name", template: inServer, text: "pid-filename $-",
			want: one(`zeo.conf:3: pid-filename: no name follows "$"; write "$$" for a dollar sign`)},
		{name: "bad key", template: inServer, text: "über 1",
			want: one(`zeo.conf:3: "über" is not a valid key: a key consists of letters, digits, '-', '.' and '_'`)},
		{name: "value joined to its key", template: inServer, text: "secret-access-key=hunter2",
			want: one(`zeo.conf:3: "secret-access-key=..." is not a valid key: a key consists of letters, digits, '-', '.' and '_'`)},
		{name: "no key", template: inServer, text: "(1)",
			want: one("zeo.conf:3: malformed line: neither key nor section")},
		{name: "directive", template: atEnd, text: "%includ x.conf\n%define\n%\n%define a.b c\n%define a b\n%define A c",
			want: []string{
				"zeo.conf:6: unknown directive %includ; did you mean include?",
				"zeo.conf:7: %define needs an argument",
				"zeo.conf:8: malformed directive",
				`zeo.conf:9: %define: "a.b" is not a valid name: a name consists of letters, digits and '_'`,
				`zeo.conf:11: "a" is already defined, as "b"`,
			}},
		{name: "import", template: atEnd, text: "%import relstorage",
			want: one(`zeo.conf:6: %import of the unknown package "relstorage"; ` +
				"only Python can load it, so remove the line and the package's sections (see docs/guide/moving.md); " +
				"valid choices: gocept.zeoraid, ZEO, ZODB, zdaemon, ZConfig.components.logger, zc.zlibstorage")},
		{name: "section misspelled", template: atEnd, text: "<filestorge 2>\npath Data.fs\n</filestorge>",
			want: one("zeo.conf:6: unknown section <filestorge> in the file; did you mean filestorage?")},
		{name: "section malformed", template: atEnd, text: "<eventlog>\n<logfile a b>\n</logfile>\n</eventlog>\n<runner\n</runner\n< a>\n</ a>",
			want: []string{
				"zeo.conf:7: malformed section header; expected <type> or <type name>",
				`zeo.conf:10: malformed section start: no ">" at the end of the line`,
				`zeo.conf:11: malformed section end: no ">" at the end of the line`,
				"zeo.conf:12: malformed section header; expected <type> or <type name>",
			}},
		{name: "sections crossed", template: atEnd, text: "<eventlog>\n<logfile>\npath STDERR\n</eventlog>\n</logfile>",
			want: []string{
				"zeo.conf:9: </eventlog> does not close <logfile> of line 7",
				"zeo.conf:10: </logfile> closes no section",
			}},
		{name: "section open", template: atEnd, text: "<eventlog>\n",
			want: one("zeo.conf:6: section <eventlog> is not closed")},
		{name: "name twice", template: atEnd, text: "<filestorage 1>\npath Data.fs\n</filestorage>",
			want: one(`zeo.conf:6: two sections are named "1", the first in line 4`)},
		{name: "name left out twice", template: atEnd, text: "<filestorage>\npath Data.fs\n</filestorage>",
			want: one("zeo.conf:6: a storage without a name is named 1, but another storage already has that name")},
		{name: "file twice", template: atEnd, text: "<filestorage 2>\npath Data.fs\nblob-dir blobs\n</filestorage>\n" +
			"<filestorage 3>\npath ./Data.fs\nblob-dir ./blobs\n</filestorage>", python: true,
			want: []string{
				"zeo.conf:11: the file " + quoted(t0("Data.fs")) + " is already used in line 7; give each storage its own",
				"zeo.conf:12: the blob directory " + quoted(t0("blobs")) + " is already used in line 8; " +
					"a pack of one storage would delete the blobs of the other, so give each a directory of its own: " +
					"stop the server, copy the directory with cp -a, and name the copy here and in this storage's clients with shared-blob-dir",
			}},
		{name: "file storage", template: atEnd, text: "<filestorage 2>\ncreate true\nquota 1GB\npack-gc 1\n</filestorage>",
			want: []string{
				"zeo.conf:6: <filestorage 2> needs the key path",
				"zeo.conf:7: create: true would delete the database at each start; remove the key: a missing file is created automatically",
				"zeo.conf:8: quota: file size limits are not supported; remove the key",
				`zeo.conf:9: pack-gc: "1" is not a boolean; use yes, true, on, no, false or off`,
			}},
		{name: "path with a comment", template: atEnd, text: "<raidstorage 2>\nstate-dir state # of the mirror\n<filestorage 3>\npath \"Data.fs\"\nblob-dir blobs #3\n</filestorage>\n</raidstorage>",
			want: []string{
				`zeo.conf:7: "state # of the mirror" does not exist and would be created with exactly this name; a comment needs a line of its own`,
				`zeo.conf:9: "\"Data.fs\"" does not exist and would be created with exactly this name; remove the quotation marks`,
				`zeo.conf:10: "blobs #3" does not exist and would be created with exactly this name; a comment needs a line of its own`,
			}},
		{name: "blob storage", template: atEnd, text: "<blobstorage 2>\n<zeoclient>\nserver 1\n</zeoclient>\n</blobstorage>\n<blobstorage 3>\nblob-dir b\n</blobstorage>",
			want: []string{
				"zeo.conf:6: <blobstorage 2> needs the key blob-dir",
				"zeo.conf:7: only a <filestorage> can be in <blobstorage 2>, not <zeoclient>; remove the wrapper, and set blob-dir in the <filestorage> itself",
				"zeo.conf:11: <blobstorage 3> needs a <filestorage> in it",
			}},
		{name: "compressed here", template: atEnd, text: "<zlibstorage 2>\n<filestorage>\npath Data.fs\n</filestorage>\n</zlibstorage>",
			want: one("zeo.conf:6: <zlibstorage> belongs in the client configuration; wrap each client's <zeoclient> in it, so that clients can read the records this server has compressed so far, and use <serverzlibstorage> here")},
		{name: "nothing compressed", template: atEnd, text: "<serverzlibstorage 2>\n</serverzlibstorage>",
			want: one("zeo.conf:6: <serverzlibstorage 2> needs a storage in it")},
		{name: "demo storage", template: atEnd, text: "<demostorage 2>\n<filestorage>\npath Data.fs\n</filestorage>\n</demostorage>", python: true,
			want: one("zeo.conf:7: <demostorage 2>: a base with data is not supported: copy the database, and serve the copy instead of <demostorage 2>")},
		{name: "client", template: atEnd, text: "<zeoclient 2>\nread-only on\nread-only-fallback on\nshared-blob-dir on\n" +
			"cache-size -1\nblob-cache-size x\n</zeoclient>\n<zeoclient 3>\nserver localhost\n</zeoclient>",
			want: []string{
				"zeo.conf:6: <zeoclient 2> needs the key server",
				"zeo.conf:8: read-only-fallback: read-only is also on; choose one",
				"zeo.conf:9: shared-blob-dir: blob-dir is missing; set it to the server's blob directory",
				"zeo.conf:10: cache-size: -1 is not between 0 and 9223372036854775807",
				`zeo.conf:11: blob-cache-size: "x" is not a size, or is out of range; write bytes, or a value such as 500KB, 20MB or 1.5GiB`,
				`zeo.conf:14: server: "localhost" has no port; write it as HOST:PORT, with the port that the server listens on`,
			}},
		{name: "mirror", template: atEnd, text: "<raidstorage a/b>\n<mappingstorage/>\n<filestorage x>\npath x\nread-only on\n</filestorage>\n" +
			"<filestorage y>\npath y\npack-gc off\n</filestorage>\nwrite-quorum 4\nstart-quorum 0\nread-policy round-robbin\n" +
			"finish-timeout 0\nread-only on\ncatch-up-ratio 1\ncatch-up-max-delay 2d\nquorum 1\nscrub-interval 1s\nscrub-rate 5\n" +
			"pack-timeout 31d\npack-compare-rate -1\nfree-space-warning 10%\non-event /bin/mail -s x root\n</raidstorage>",
			want: []string{
				"zeo.conf:6: <raidstorage a/b> needs the key state-dir: its name is not a valid directory name",
				"zeo.conf:7: a backend of a <raidstorage> must have a name, as in <mappingstorage 1>",
				`zeo.conf:8: backend "x": read-only is on, but a backend must be writable`,
				`zeo.conf:12: backend "y": pack-gc is off for "y" and on for "x"; it must be the same for all`,
				"zeo.conf:16: write-quorum: 4 is not between 1 and 3",
				"zeo.conf:17: start-quorum: 0 is not between 1 and 3",
				`zeo.conf:18: read-policy: "round-robbin" is not a read policy; did you mean round-robin?`,
				"zeo.conf:19: finish-timeout: 0s is not between 1s and 24h0m0s",
				"zeo.conf:20: read-only: a mirror is always writable; put read-only into <zeo>",
				"zeo.conf:21: catch-up-ratio: 1 is not between 1.01 and 1000",
				"zeo.conf:22: catch-up-max-delay: 48h0m0s is not between 1ms and 24h0m0s",
				`zeo.conf:23: unknown key "quorum" in <raidstorage a/b>; valid choices: ` + strings.Join(mirrorKeyNames(), ", "),
				"zeo.conf:24: scrub-interval: 1s is too short; use at least 1m0s, or off",
				"zeo.conf:25: scrub-rate: 5 is not between 1024 and 1099511627776",
				"zeo.conf:26: pack-timeout: 744h0m0s is not between 1s and 720h0m0s",
				"zeo.conf:27: pack-compare-rate: -1 is not between 0 and 9223372036854775807",
				`zeo.conf:28: free-space-warning: "10%" is neither a size, such as 10GB, nor off`,
				`zeo.conf:29: on-event: program "/bin/mail -s x root" not found; arguments are not supported, so put the command into a script`,
			}},
		{name: "mirror that packs in two ways", template: atEnd, text: "<raidstorage a>\n<filestorage x>\npath x\npack-gc off\n</filestorage>\n" +
			"<mappingstorage y/>\n<mappingstorage z/>\n<zeoclient c>\nserver 1\n</zeoclient>\n</raidstorage>",
			want: one(`zeo.conf:11: backend "y": pack-gc is off for "x" and on for "y"; it must be the same for all`)},
		{name: "ZEO backend that packs in another way", template: atEnd, text: "<raidstorage a>\n<mappingstorage y/>\n" +
			"<zeoclient c>\nserver 1\npack-gc off\n</zeoclient>\n</raidstorage>",
			want: one(`zeo.conf:8: backend "c": pack-gc is off for "c" and on for "y"; it must be the same for all`)},
		{name: "mirror that catches up somehow", template: atEnd, text: "<raidstorage a>\n<mappingstorage y/>\ncatch-up-ratio often\n</raidstorage>",
			want: one(`zeo.conf:8: catch-up-ratio: "often" is neither a number nor off`)},
		{name: "mirror without a full member", template: atEnd, text: "<raidstorage a>\n<mappingstorage y>\nrole asink\n</mappingstorage>\n" +
			"<mappingstorage z>\nrole spare\nbandwidth 1\n</mappingstorage>\nwrite-quorum 2\n</raidstorage>\n<mappingstorage 2>\nrole async\n</mappingstorage>",
			want: []string{
				`zeo.conf:8: role: "asink" is not a role; valid choices: full, async, spare`,
				"zeo.conf:10: bandwidth: applies only to backends with role async",
				"zeo.conf:14: write-quorum: 2 is not between 1 and 1",
				`zeo.conf:17: unknown key "role" in <mappingstorage 2>; valid choices: name`,
			}},
		{name: "mirror of followers", template: atEnd, text: "<raidstorage a>\n<mappingstorage y>\nrole async\n</mappingstorage>\n</raidstorage>",
			want: one("zeo.conf:6: <raidstorage a> has no backend with the role full")},
		{name: "mirror of nothing", template: atEnd, text: "<raidstorage a/>",
			want: one("zeo.conf:6: <raidstorage a> has no backends; add sections such as <filestorage 1>")},
		{name: "log", template: atEnd, text: "<eventlog>\nlevel loud\n<logfile>\nlevel 51\nold-files 2\n</logfile>\n" +
			"<logfile>\npath STDOUT\nmax-size 1MB\n</logfile>\n<http-logger/>\n</eventlog>",
			want: []string{
				`zeo.conf:7: level: "loud" is not a log level; valid choices: critical, error, warning, info, blather, debug, trace, all`,
				"zeo.conf:8: <logfile> needs the key path",
				"zeo.conf:8: <logfile>: old-files needs the key max-size",
				"zeo.conf:9: level: 51 is not between 0 and 50",
				"zeo.conf:12: <logfile>: STDOUT cannot be rotated",
				"zeo.conf:16: <http-logger> is not supported: log to a <logfile> or <syslog>, or to STDERR and let the service manager forward it",
			}},
		{name: "not UTF-8", text: "<zeo>\naddress 1\n# \xff\n</zeo>",
			want: one("zeo.conf:3: the file is not in UTF-8")},
		{name: "empty", text: "",
			want: []string{
				"zeo.conf:1: the <zeo> section is missing; add one with the address to listen on",
				"zeo.conf:1: there is no storage to serve; add a section such as <filestorage> or <raidstorage>",
			}},
		{name: "deep", text: strings.Repeat("<zeo>\n", 40),
			want: one("zeo.conf:33: sections are nested more than 32 deep")},
	}
}

func quoted(s string) string { return `"` + s + `"` }

// t0 returns the absolute path of a file in the working directory.
func t0(name string) string {
	abs, err := filepath.Abs(name)
	if err != nil {
		return name
	}
	return abs
}

func TestErrorsIncludeTheirPosition(t *testing.T) {
	t.Parallel()
	for _, c := range faultCases() {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			_, err := config.Load(configtest.Write(t, map[string]string{"zeo.conf": c.file()}), configtest.Env(nil))
			all, ok := errors.AsType[*config.Error](err)
			if !ok {
				t.Fatalf("Load: %v", err)
			}
			if d := cmp.Diff(configtest.Messages(all.Faults), c.want); d != "" {
				t.Error(d)
			}
		})
	}
}

func TestManyFaultsAreCounted(t *testing.T) {
	t.Parallel()
	_, err := config.Load(configtest.Write(t, map[string]string{"zeo.conf": strings.Repeat("(\n", 1000)}), configtest.Env(nil))
	all, ok := errors.AsType[*config.Error](err)
	if !ok || len(all.Faults) != 101 || all.Faults[100].String() != "902 more errors" {
		t.Errorf("Load: %v", err)
	}
}

func TestMissingFileIsReported(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "zeo.conf")
	_, err := config.Load(path, configtest.Env(nil))
	if !errors.Is(err, fs.ErrNotExist) || err.Error() != path+": no such file or directory" {
		t.Errorf("Load: %v", err)
	}
	if _, err := config.Load(filepath.Dir(path), configtest.Env(nil)); err == nil {
		t.Error("a directory was read")
	}
}

func TestBackendMustNotDuplicateAnotherOrTheServer(t *testing.T) {
	t.Parallel()
	backend := func(name, server, more string) string {
		return "<zeoclient " + name + ">\nserver " + server + "\n" + more + "\n</zeoclient>\n"
	}
	mirror := func(backends string) string { return "<raidstorage m>\n" + backends + "</raidstorage>\n" }
	for text, want := range map[string][]string{
		mirror(backend("a", "localhost:8101", "") + backend("b", "127.0.0.1:8101", "")): {
			`zeo.conf:9: storage "1" of the server "localhost:8101" is already a backend, in line 5; each backend must use a different server or storage`},
		mirror(backend("a", "8101", "")+backend("b", "8101", "storage 2")) + backend("c", "8101", ""):         nil,
		mirror(backend("a", "db1:8100", "") + backend("b", "db2:8100", "")):                                   nil,
		mirror(backend("a", "8101", "")) + strings.Replace(mirror(backend("a", "8101", "")), " m>", " n>", 1): nil,
		mirror(backend("a", "db1:8100\nserver db2:8100", "") + backend("b", "db2:8100", "")):                  nil,
		mirror(backend("a", "localhost:8100", "")): {
			`zeo.conf:5: server: "localhost:8100" is this server's own address in <zeo>; specify the server that has the storage`},
		backend("1", "8100", "storage 2"): {
			`zeo.conf:4: server: "127.0.0.1:8100" is this server's own address in <zeo>; specify the server that has the storage`},
	} {
		text = "<zeo>\naddress 8100\n</zeo>\n" + text
		_, err := config.Load(configtest.Write(t, map[string]string{"zeo.conf": text}), configtest.Env(nil))
		var got []string
		if all, ok := errors.AsType[*config.Error](err); ok {
			got = configtest.Messages(all.Faults)
		}
		if d := diff(got, want); d != "" {
			t.Errorf("%s%s", text, d)
		}
	}
}
