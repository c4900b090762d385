//go:build long

package main

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/zeoraid/raidstorage/internal/testkit/manual"
	"github.com/zeoraid/raidstorage/internal/testkit/testutil"
)

// jsonRow is what docs/reference/commands.md says about a command, and what the test has seen of it.
type jsonRow struct {
	keys              []string
	statuses          []int
	seen              map[string]bool
	succeeded, failed bool
}

// jsonPage runs commands with -json, and compares them with docs/reference/commands.md.
type jsonPage struct {
	*scriptedServer
	rows map[string]*jsonRow
}

func readJSONPage(s *scriptedServer) jsonPage {
	p := jsonPage{s, make(map[string]*jsonRow)}
	quoted := func(cell string) (words []string) {
		for _, m := range regexp.MustCompile("`([^`]+)`").FindAllStringSubmatch(cell, -1) {
			words = append(words, m[1])
		}
		return words
	}
	_, section, _ := strings.Cut(readText(s.t, "../../docs/reference/commands.md"), "\n### Results\n")
	section, _, _ = strings.Cut(section, "\n#")
	for line := range strings.Lines(section) {
		if !strings.HasPrefix(line, "| `") {
			continue
		}
		cells := strings.Split(line, "|")
		statuses := []int{exitClean, exitUnknown}
		for i, cell := range cells[3:5] {
			if strings.TrimSpace(cell) != "" {
				statuses = append(statuses, i+1)
			}
		}
		for _, command := range quoted(cells[1]) {
			p.rows[command] = &jsonRow{keys: quoted(cells[2]), statuses: statuses, seen: make(map[string]bool)}
		}
	}
	return p
}

// run runs the command of a row, and returns its last line. In a row's name, ARCHIVE stands for an argument.
func (p jsonPage) run(status int, row, args string) (last map[string]any) {
	p.t.Helper()
	command := p.expand(strings.TrimSuffix(row, " ARCHIVE") + " " + args + " -json")
	got, out, errs := runCommand(p.t, strings.Fields(command)...)
	if got != status || !slices.Contains(p.rows[row].statuses, got) || out == "" {
		p.t.Fatalf("%s: status %d, want %d, and the page has %v\n%s%s", command, got, status, p.rows[row].statuses, out, errs)
	}
	for line := range strings.Lines(out) {
		last = nil
		if err := json.Unmarshal([]byte(line), &last); err != nil {
			p.t.Fatalf("%s: %v: %s", command, err, line)
		}
		p.note(row, "", last)
	}
	return last
}

// note records the keys in a value, and checks that JavaScript can read it.
func (p jsonPage) note(row, path string, value any) {
	p.rows[row].seen[path] = true
	switch v := value.(type) {
	case map[string]any:
		for key, member := range v {
			p.note(row, strings.TrimPrefix(path+"."+key, "."), member)
		}
		return
	case []any:
		p.rows[row].seen[path+"[]"] = true
		for _, item := range v {
			p.note(row, path+"[]", item)
		}
		return
	}
	number, _ := value.(float64)
	text := fmt.Sprint(value)
	isID := regexp.MustCompile(`(^|[._])[ot]id$`).MatchString(path)
	if number > 1<<53 || strings.HasPrefix(text, "0001-") || isID && !regexp.MustCompile(`^[0-9a-f]{16}$`).MatchString(text) {
		p.t.Errorf("%s: %s is %v", row, path, value)
	}
}

func (p jsonPage) result(status int, row, args string) map[string]any {
	p.t.Helper()
	last := p.run(status, row, args)
	if last["failure"] != nil {
		p.t.Errorf("%s %s: %v", row, args, last)
	}
	p.rows[row].succeeded = true
	return last
}

func (p jsonPage) failure(status int, row, args string) (text string) {
	p.t.Helper()
	last := p.run(status, row, args)
	failure, _ := last["failure"].(map[string]any)
	delete(failure, "hint")
	text, _ = failure["text"].(string)
	if len(last) != 1 || len(failure) != 2 || failure["kind"] == nil || text == "" {
		p.t.Errorf("%s %s: %v", row, args, last)
	}
	p.rows[row].failed = true
	return text
}

func TestEveryCommandPrintsTheJSONOfTheManual(t *testing.T) {
	t.Parallel()
	p := readJSONPage(newScriptedServer(t, "DIR/zeo"))
	example := manual.Find(t, "reference/commands.md", "-mirror blog")
	example.Check(p.expect(exitUnknown, "", strings.NewReplacer("zeoraid log", "log", "/etc/zeoraid/zeoraid.conf", "CONF").Replace(example.Text)))
	p.readServer()
	p.useFiles()
	p.changeServer()
	p.stop()
	p.expect(exitUnknown, "give a Data.fs instead of -config", "log -config CONF")
	for _, command := range []string{"status", "details", "backup status", "pack", "verify", "usage", "clients", "conflicts", "reload", "switchover", "log", "show", "bench"} {
		p.failure(exitUnknown, command, "-config CONF")
	}
	for _, command := range []string{"recover", "disable", "promote", "demote", "forget", "disconnect", "copy"} {
		p.failure(exitUnknown, command, "-config CONF DIR/a")
	}
	p.failure(exitUnknown, "rewind", "-config CONF -to CREATED")
	for command, row := range p.rows {
		if !row.succeeded || !row.failed {
			t.Errorf("%s has not run through success and failure", command)
		}
		for _, key := range row.keys {
			if !row.seen[key] {
				t.Errorf("%s has not printed %s", command, key)
			}
		}
	}
	walkCommands(func(command string, help helpSpec) {
		row := p.rows[command]
		if (row != nil) != (help.set.Lookup("json") != nil) {
			t.Errorf("the page is wrong about whether %s has -json", command)
		} else if row != nil {
			p.failure(exitUnknown, command, "-no-such-flag")
		}
	})
}

func (p jsonPage) readServer() {
	testutil.Eventually(p.t, time.Minute, 20*time.Millisecond, "the backup has the last commit", func() bool {
		status, out, _ := runCommand(p.t, "backup", "status", "-json", "-config", p.conf)
		return status == exitClean && strings.Contains(out, p.expand(`"restorable_through":"DELETED"`))
	})
	const main = "-config CONF -mirror main"
	if at := p.result(exitClean, "backup status", main)["restorable_through_time"]; at != "2025-03-31T10:42:00Z" {
		p.t.Errorf("the backup reaches %v", at)
	}
	for _, command := range []string{"status", "details"} {
		status, _, _ := runCommand(p.t, command, "-config", p.conf) // backends on one disk may cause a warning
		p.result(min(status, exitRecovering), command, "-config CONF")
	}
	for _, command := range []string{"verify", "usage", "conflicts", "log", "show"} {
		p.result(exitClean, command, main)
	}
	p.result(exitClean, "copy", main+" DIR/copy.fs -blob-dir DIR/copy-blobs")
	p.result(exitClean, "copy", main+" "+emptyArchive(p.t, p.dir+"/second", nil))
	p.result(exitClean, "restore -config", "CONF -at CREATED")
	p.failure(exitUnknown, "restore -config", "CONF -from DIR/absent -mirror main")
}

func (p jsonPage) useFiles() {
	if tid := p.result(exitClean, "backup verify", "DIR/second")["tid"]; tid != p.expand("DELETED") {
		p.t.Errorf("the archive was verified through %v", tid)
	}
	p.result(exitClean, "backup status ARCHIVE", "DIR/second")
	p.result(exitClean, "restore", "DIR/second DIR/restored.fs -blob-dir DIR/restored-blobs")
	p.result(exitClean, "backup expire", "DIR/second -retention 30d")
	p.result(exitClean, "backup adopt", "DIR/second")
	testutil.Must(p.t, os.RemoveAll(filepath.Join(p.dir, "second", "blobs")))
	p.result(exitFindings, "backup verify", "DIR/second")
	p.result(exitFindings, "backup status ARCHIVE", "DIR/second")
	p.result(exitClean, "backup init", "DIR/third")
	p.result(exitRecovering, "backup status ARCHIVE", "DIR/third")
	p.failure(exitFindings, "backup init", "DIR/third")
	for _, command := range []string{"backup status ARCHIVE", "backup verify", "backup adopt"} {
		p.failure(exitFindings, command, "DIR/absent")
	}
	p.failure(exitFindings, "backup expire", "DIR/absent -retention 30d")
	p.failure(exitUnknown, "restore", "DIR/absent DIR/new.fs")
	for _, command := range []string{"log", "show", "usage", "fs check", "fs dump"} {
		p.failure(exitUnknown, command, "DIR/absent")
	}
	for _, command := range []string{"fs check", "fs dump"} {
		p.result(exitClean, command, "DIR/copy.fs")
		p.result(exitFindings, command, damagedFile(p.t))
	}
	p.result(exitFindings, "fs recover", damagedFile(p.t)+" DIR/fresh.fs")
	p.failure(exitUnknown, "fs recover", "DIR/copy.fs DIR/fresh.fs")
	const setup = "-config DIR/new/zeo.conf -listen 127.0.0.1:0 -admin DIR/new/control DIR/new/a DIR/new/b"
	p.result(exitClean, "init", setup)
	p.failure(exitFindings, "init", setup)
	p.result(exitClean, "check", "-config DIR/new/zeo.conf")
	writeText(p.t, p.dir+"/wrong.conf", "<zeo>\n")
	p.result(exitFindings, "check", "-config DIR/wrong.conf")
	p.failure(exitUnknown, "check", "-config DIR/absent")
}

func (p jsonPage) changeServer() {
	const shop = " -config CONF -mirror shop"
	p.result(exitClean, "restore -config", "CONF -mirror shop -at CREATED -yes")
	p.result(exitClean, "recover", "b -wait"+shop)
	p.result(exitClean, "rewind", "-to CREATED"+shop)
	p.result(exitClean, "disable", "b"+shop)
	writeText(p.t, p.conf, strings.ReplaceAll(readText(p.t, p.conf), "free-space-warning off", "free-space-warning 1000000GB"))
	p.result(exitClean, "reload", "-config CONF")
	for _, command := range []string{"status", "details"} {
		testutil.Eventually(p.t, time.Minute, 20*time.Millisecond, "a warning", func() bool {
			p.result(exitFindings, command, shop)
			return p.rows[command].seen["mirrors[].warnings[]"]
		})
	}
	p.failure(exitFindings, "disable", "a"+shop)
	if text := p.failure(exitFindings, "disable", "a -mirror catalog"+shop); !strings.HasPrefix(text, "mirror shop: ") {
		p.t.Errorf("the failure does not name its mirror: %s", text)
	}
	p.failure(exitUnknown, "recover", "absent"+shop)
	p.result(exitClean, "recover", "b -wait"+shop)
	p.result(exitClean, "demote", "b"+shop)
	p.result(exitClean, "promote", "b -wait"+shop)
	p.result(exitClean, "pack", "-days 1"+shop)
	p.result(exitClean, "bench", "-clients 1 -work load -objects 1 -rounds 1 -time 10ms"+shop)
	p.result(exitClean, "reload", "-config CONF")
	c := openMirrorClient(p.t, p.dir+"/zeo", "catalog")
	defer c.Close()
	list, _ := p.result(exitClean, "clients", "-config CONF -mirror catalog")["clients"].([]any)
	p.result(exitClean, "disconnect", fmt.Sprint("-config CONF ", list[0].(map[string]any)["id"]))
	writeText(p.t, p.conf, strings.Replace(readText(p.t, p.conf), "</zeo>", "transaction-timeout 77\n</zeo>", 1))
	p.failure(exitFindings, "reload", "-config CONF")

	// These succeed only in a cluster, or after the loss of a database.
	cluster := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		io.WriteString(w, `{"mirrors":[{"name":"1"}],"type":"end","time":"2026-03-31T10:42:00Z","text":"done"}`)
	}))
	defer cluster.Close()
	p.result(exitClean, "switchover", "-admin "+cluster.URL)
	p.result(exitClean, "forget", "catalog -admin "+cluster.URL)
}
