package main

import (
	"os"
	"path/filepath"
	"testing"
)

func TestOnlyTheDefaultControlIsOptional(t *testing.T) {
	t.Parallel()
	text := "<zeo>\naddress 1\n</zeo>\n<mappingstorage 1/>\n"
	silent, says := filepath.Join(t.TempDir(), "silent.conf"), filepath.Join(t.TempDir(), "says.conf")
	for path, more := range map[string]string{silent: "", says: "<admin>\naddress 8181\n</admin>\n"} {
		if err := os.WriteFile(path, []byte(text+more), 0o666); err != nil {
			t.Fatal(err)
		}
	}
	for name, test := range map[string]struct {
		flags    serveFlags
		optional bool
		address  string
	}{
		"no file":             {serveFlags{admin: defaultControl}, true, defaultControl},
		"a silent file":       {serveFlags{admin: defaultControl, config: silent}, true, defaultControl},
		"a file that says it": {serveFlags{admin: defaultControl, config: says}, false, "127.0.0.1:8181"},
		"-admin":              {serveFlags{admin: "8182", config: says, given: []string{"admin"}}, false, "127.0.0.1:8182"},
		"-admin of a client":  {serveFlags{admin: "http://localhost:8182/", given: []string{"admin"}}, false, "localhost:8182"},
		"-admin of a socket":  {serveFlags{admin: "unix:ctl", given: []string{"admin"}}, false, "ctl"},
	} {
		cfg, err := test.flags.load()
		if err != nil {
			t.Errorf("%s: %v", name, err)
		} else if a := cfg.Admin; a.Optional != test.optional || a.Address.String() != test.address {
			t.Errorf("%s: %v, optional %v", name, a.Address, a.Optional)
		}
	}
}

// Whoever reaches the control can disable members: its socket is for its owner alone.
func TestTheControlsSocketIsPrivate(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	socket := filepath.Join(dir, "control")
	s, _ := serveHere(t, "serve", "-data", dir, "-listen", "127.0.0.1:0", "-admin", "unix:"+socket)
	if s.control != "unix:"+socket {
		t.Errorf("it is reached at %s", s.control)
	}
	if info, err := os.Stat(socket); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%v, %v", info.Mode(), err)
	}
	if status, out, errs := controlVerbs(t.Context(), "status", "-admin", s.control); status != exitClean {
		t.Errorf("exit status %d: %s%s", status, out, errs)
	}
}
