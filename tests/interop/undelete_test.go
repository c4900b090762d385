//go:build interop

package interop_test

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/archive"
)

// folderRunbook runs the code blocks of "Get a folder back" in docs/restore.md.
type folderRunbook struct {
	*testing.T
	dir, path string // the working directory, and PATH
	wheel     string // the source of the Python package
	server    string
	folder    string // the last deletion
	tid, oid  string
}

func (r *folderRunbook) blocks(language string) (all []string) {
	_, section, _ := strings.Cut(string(read(r.T, "../../docs/restore.md")), "\n## Get a folder back\n")
	section, _, _ = strings.Cut(section, "\n## ")
	_, more, _ := strings.Cut(string(read(r.T, "../../docs/restore-reference.md")), "\n## Undelete\n")
	more, _, _ = strings.Cut(more, "\n## ")
	section += more
	for _, part := range strings.Split(section, "\n```"+language+"\n")[1:] {
		block, _, _ := strings.Cut(part, "\n```")
		all = append(all, block)
	}
	return all
}

// command returns the first of the runbook's commands that matches pattern, with this site's values.
func (r *folderRunbook) command(pattern string) string {
	r.Helper()
	line := regexp.MustCompile("(?m)^.*" + pattern + ".*$").FindString(strings.Join(r.blocks("sh"), "\n"))
	if line == "" {
		r.Fatalf("the runbook has no command with %q", pattern)
	}
	return strings.NewReplacer("127.0.0.1:8100", r.server, "/srv/backup", "backup", "040c5ea0b1d2e3f4", r.tid, "0000000000001a2b", r.oid,
		"/Plone/news", "/site/"+r.folder).Replace(line)
}

// expect runs a command line and returns the last match of pattern in its output.
func (r *folderRunbook) expect(line string, status int, pattern string) []string {
	r.Helper()
	out, errs, got := output(r.T, r.dir, "env", "PATH="+r.path, "PYTHONPATH="+r.wheel, "PYTHONDONTWRITEBYTECODE=1", "sh", "-c", line)
	r.Logf("$ %s\n%s%s", line, out, errs)
	found := regexp.MustCompile(pattern).FindAllStringSubmatch(out+errs, -1)
	if got != status || found == nil {
		r.Fatalf("exit status %d, want %d and %q", got, status, pattern)
	}
	return found[len(found)-1]
}

// find looks up the last deletion, which removed folder.
func (r *folderRunbook) find(folder string) {
	r.Helper()
	r.folder = folder
	r.tid = r.expect("zeoraid log "+r.server+" -grep manage_delObjects", 0, `(?m)^([0-9a-f]{16}) `)[1]
	r.oid = r.expect(r.command("-unlinked"), 0, `unlinked (\w+) OFS.Folder.Folder`)[1]
}

// startEditor starts testdata/folders.py in Zope, and returns a function that gives it commands.
func (r *folderRunbook) startEditor(ctx context.Context) func(commands ...string) {
	script, err := filepath.Abs("testdata/folders.py")
	if err != nil {
		r.Fatal(err)
	}
	conf := strings.Replace(fmt.Sprintf(zopeConf, r.dir, r.server), "name main", "name main\nblob-dir %s", 1)
	for name, text := range map[string]string{
		"zope.conf":   fmt.Sprintf(conf, filepath.Join(r.dir, "blobs")),
		"editor.conf": fmt.Sprintf(conf, filepath.Join(r.dir, "editor-blobs")),
		"script.py":   r.blocks("python")[0],
		// As pip writes it.
		"bin/zeoraid-undelete": "#!/usr/bin/env python\nimport sys\nfrom zeoraid.undelete import main\nif __name__ == '__main__':\n    sys.exit(main())\n",
	} {
		if err := os.WriteFile(filepath.Join(r.dir, name), []byte(text), 0o700); err != nil {
			r.Fatal(err)
		}
	}
	editor := start(r.T, command(ctx, tool(r.T, "RAIDSTORAGE_ZOPE", "zconsole"), "run", filepath.Join(r.dir, "editor.conf"), script))
	replies := bufio.NewScanner(editor.stdout)
	return func(commands ...string) {
		r.Helper()
		for _, c := range commands {
			fmt.Fprintln(editor.stdin, c)
			if replies.Scan(); replies.Text() != "done" {
				r.Fatalf("%s failed: %s", c, editor.output())
			}
		}
	}
}

func TestRunbookRestoresADeletedFolder(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 6*time.Minute)
	defer cancel()
	dir := t.TempDir()
	for _, name := range []string{"var", "backup", "bin"} {
		if err := os.Mkdir(filepath.Join(dir, name), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := archive.Init(ctx, archive.Dir(filepath.Join(dir, "backup")), archive.Options{}); err != nil {
		t.Fatal(err)
	}
	raid := serve(ctx, t, "-data", filepath.Join(dir, "data"), "-listen", "127.0.0.1:0", "-admin", "127.0.0.1:0")
	wheel, err := filepath.Abs("../../python")
	if err != nil {
		t.Fatal(err)
	}
	r := &folderRunbook{T: t, dir: dir, server: raid.zeo, wheel: wheel,
		path: filepath.Join(dir, "bin") + ":" + filepath.Dir(raid.program) + ":" + filepath.Dir(interpreter(t, "RAIDSTORAGE_ZOPE")) + ":" + os.Getenv("PATH")}
	edit := r.startEditor(ctx)
	pack := func() { raid.expect(ctx, t, 0, "", "pack") }

	t.Log("before a pack")
	edit("create news parents", "create events parents", "create plain", "delete news", "create later")
	r.find("news")
	r.expect(r.command("zeoraid export"), 3, "zeoraid undelete")
	r.expect(r.command("-config zope.conf$"), 0, r.tid+" .* 3 items  /site/news")
	r.expect(r.command("zope.conf /Plone/news$"), 0, "3 items would return to /site/news")
	r.expect(r.command("zconsole"), 0, "3 items would return to /site/news")
	r.expect(r.command("/Plone/news -yes"), 0, "3 items returned to /site/news")
	edit("check news events plain later", "ordered news events plain later")

	t.Log("without Zope")
	edit("delete news")
	r.find("news")
	r.expect(strings.TrimSuffix(r.command("zeoraid undelete 127"), "-yes"), 0, "(?s)with 1 blob.*still in use.*dry run")
	r.expect(r.command("zeoraid undelete 127"), 0, "zeoraid-undelete -config zope.conf -oid "+r.oid)
	r.expect("zconsole run zope.conf script.py "+r.oid, 0, `\[\]`)
	edit("check news events plain later")
	r.expect(r.command("zeoraid undelete 127"), 3, "still reachable")

	t.Log("export and import")
	edit("delete plain")
	r.find("plain")
	r.expect(r.command("zeoraid export"), 0, "with 1 blob")
	edit("load "+filepath.Join(dir, "folder.zexp"), "check news events plain later")

	t.Log("from the archive after a pack")
	edit("delete events", "create latest", "check news plain later latest")
	r.find("events")
	r.expect("zeoraid copy "+r.server+" backup", 0, "")
	pack()
	r.expect(r.command("zeoraid undelete 127"), 3, "use an archive")
	r.expect(r.command("-dest"), 0, "with 1 blob")
	pack() // too early: it removes the folder again
	r.expect(r.command("-dest"), 0, "with 1 blob")
	r.expect(r.command("-source"), 0, "3 items returned to /site/events")
	pack()
	edit("check news events plain later latest")

	raid.expect(ctx, t, 0, "", "verify")
	raid.stop(ctx, t)
	file := filepath.Join(dir, "data", "1", "Data.fs")
	fstest(t, file)
	if out := must(t, dir, interpreter(t, "RAIDSTORAGE_ZOPE"), "-c", "from ZODB.scripts.fsrefs import main; main()", file); out != "" {
		t.Errorf("fsrefs: %s", out)
	}
}
