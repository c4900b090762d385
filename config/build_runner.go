package config

import (
	"io/fs"
	"math"
	"strconv"
	"strings"
)

// useUmask sets UseUmask for all mirrors and file storages, including backends.
func useUmask(storages []Storage) {
	for _, v := range storages {
		switch k := v.Kind.(type) {
		case *FileStorage:
			k.UseUmask = true
		case *Mirror:
			k.UseUmask = true
			useUmask(k.Members)
		}
	}
}

// runner reads zdaemon's section. Only as whom the server runs has a meaning: a service
// manager starts it. Paths are not looked at, for the programs need not be here.
func (b *builder) runner(n *node) Runner {
	s := b.section(n)
	defer s.end()
	var v Runner
	s.text("user", &v.User)
	if e, ok := s.one("umask"); ok {
		if mode, err := parseOctal(e.value); err != nil || mode > 0o777 {
			b.warnings.add(e.pos, "umask has no effect: "+quote(e.value)+" is not an octal number up to 777", "")
		} else {
			v.Umask = &mode
		}
	}
	if e, ok := s.one("directory"); ok && b.relative {
		b.warnings.add(e.pos, "directory has no effect: relative paths are resolved against the server's working directory", "")
	}
	for _, key := range strings.Fields("program python zdrun socket-name exit-codes start-test-program logfile transcript prompt") {
		s.one(key)
	}
	for _, key := range strings.Fields("daemon forever hang-around default-to-interactive") {
		var ignored bool
		s.boolean(key, &ignored)
	}
	for _, key := range strings.Fields("backoff-limit start-timeout stop-timeout") {
		var ignored int
		s.integer(key, &ignored, 0, math.MaxInt32)
	}
	if log := s.only("eventlog", "logger"); log != nil {
		b.log(log)
	}
	b.warnings.add(n.pos, "<runner> has no effect except for user and umask: a service manager starts the server", "")
	return v
}

// parseOctal reads what Python's int(text, 8) takes, but no sign.
func parseOctal(text string) (fs.FileMode, error) {
	text = strings.TrimPrefix(lower(strip(text)), "0o")
	n, err := strconv.ParseUint(text, 8, 32)
	return fs.FileMode(n), err
}
