package main

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"
	"unicode"

	"github.com/zeoraid/raidstorage/admin"
)

// forged is untrusted text that would clear the screen and add a line.
const forged = "x\x1b[2J\u009b31m\u202e\nbackend a: in sync\r\n"

// poison appends forged to all strings in v, except those in times and similar types.
func poison(v reflect.Value) {
	switch v.Kind() {
	case reflect.String:
		v.SetString(v.String() + forged)
	case reflect.Pointer:
		if v.IsNil() {
			v.Set(reflect.New(v.Type().Elem()))
		}
		poison(v.Elem())
	case reflect.Struct:
		if v.Type() == reflect.TypeFor[time.Time]() {
			return
		}
		for i := range v.NumField() {
			poison(v.Field(i))
		}
	case reflect.Slice:
		if v.Type().Elem().Kind() != reflect.Uint8 {
			v.Set(reflect.MakeSlice(v.Type(), 1, 1))
			poison(v.Index(0))
		}
	}
}

// Every command escapes untrusted text, so that it can neither control the terminal nor forge a
// line.
func TestCommandsEscapeUntrustedText(t *testing.T) {
	t.Parallel()
	var status admin.Status
	poison(reflect.ValueOf(&status))
	var end admin.Message
	poison(reflect.ValueOf(&end))
	end.Type, end.Difference = admin.TypeEnd, nil
	succeeded := end
	succeeded.Failure = nil
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		var v any = end
		switch {
		case r.Method == http.MethodGet:
			v = status
		case strings.HasSuffix(r.URL.Path, "/pack"):
			v = succeeded
		}
		json.NewEncoder(w).Encode(v)
	}))
	t.Cleanup(s.Close)
	for _, args := range []string{"status", "details", "recover a", "disable a", "pack", "pack -dry-run", "verify", "demote a", "status -mirror other"} {
		_, out, errs := runCommand(t, append(strings.Fields(args), "-admin", s.URL)...)
		if out+errs == "" || !strings.Contains(out+errs, `x\x1b[2J`) {
			t.Errorf("%s does not show the text:\n%s%s", args, out, errs)
		}
		for line := range strings.Lines(out + errs) {
			if line = strings.TrimSuffix(line, "\n"); strings.ContainsFunc(line, func(r rune) bool { return !unicode.IsPrint(r) }) || strings.HasPrefix(line, "backend a: in sync") {
				t.Errorf("%s: %q", args, line)
			}
		}
	}
	// The JSON output has the exact text, but contains no terminal control characters either.
	_, out, _ := runCommand(t, "status", "-json", "-admin", s.URL)
	var got admin.Status
	if err := json.Unmarshal([]byte(out), &got); err != nil || got.Mirrors[0].Reason != forged || strings.ContainsAny(out, "\x1b\u009b\u202e") {
		t.Errorf("%v: %q", err, out)
	}
}

func TestFileNamesAreOnlyText(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "Data\x1b[2J\nother.fs: clean")
	b, err := os.ReadFile(damagedFile(t))
	if err == nil {
		err = os.WriteFile(file, b, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	for _, args := range [][]string{{"fs", "check", file}, {"fs", "check", file + "2"}} {
		_, out, errs := runCommand(t, args...)
		if strings.Contains(out+errs, "\x1b") || strings.Contains(out+errs, "\nother.fs") {
			t.Errorf("%v: %q", args, out+errs)
		}
	}
}
