package config

import (
	"fmt"
	"log/slog"
	"log/syslog"
	"maps"
	"math"
	"slices"
)

// log reads an <eventlog>.
func (b *builder) log(n *node) Log {
	s := b.section(n)
	defer s.end()
	if n.typ == "logger" { // in a <runner>
		s.ignore("name", "there is only one log", nil)
		s.ignore("propagate", "there is only one log", isBool)
	}
	var v Log
	read(s, "level", &v.Level, parseLevel)
	for _, n := range s.sections("logfile") {
		v.Files = append(v.Files, b.logFile(n))
	}
	for _, n := range s.sections("syslog") {
		v.Syslogs = append(v.Syslogs, b.syslog(n))
	}
	for _, n := range s.sections("win32-eventlog", "http-logger", "email-notifier") {
		s.fault(n.pos, "<%s> is not supported: log to a <logfile> or <syslog>, or to STDERR and let the service manager forward it", n.typ)
	}
	return v
}

func (b *builder) logFile(n *node) LogFile {
	s := b.section(n)
	defer s.end()
	v := LogFile{Level: AllLevels}
	s.require("path")
	read(s, "path", &v.Path, b.l.parsePlainPath)
	read(s, "level", &v.Level, parseLevel)
	var format string
	if pos, ok := s.text("format", &format); ok {
		switch lower(format) {
		case "json":
			v.JSON = true
		case "text":
		default:
			b.warnings.add(pos, "format has no effect: only text and json are supported", "")
		}
	}
	b.ignoredFormat(s)
	s.ignore("encoding", "times are in RFC 3339, text is in UTF-8", nil)
	s.ignore("delay", "the file is opened at startup", isBool)
	b.rotation(s, &v)
	return v
}

func (b *builder) syslog(n *node) SyslogTarget {
	s := b.section(n)
	defer s.end()
	v := SyslogTarget{Level: AllLevels, Facility: "user", Address: Address{Host: "localhost", Port: 514}}
	read(s, "address", &v.Address, func(text string) (Address, error) {
		a, err := parseAddress(text, "localhost")
		if err == nil && a.Path == "" && a.Port == 0 {
			err = fmt.Errorf("%s has no port", quote(text))
		}
		return a, err
	})
	read(s, "facility", &v.Facility, func(text string) (string, error) {
		known := Facilities()
		if _, ok := known[lower(text)]; !ok {
			return "", fmt.Errorf("%s is not a syslog facility; %s", quote(text), suggest(text, slices.Sorted(maps.Keys(known))))
		}
		return lower(text), nil
	})
	read(s, "level", &v.Level, parseLevel)
	s.ignore("format", "syslog messages are always text", nil)
	b.ignoredFormat(s)
	return v
}

// ignoredFormat accepts the formatting keys that all log handlers have and that have no effect.
func (b *builder) ignoredFormat(s *section) {
	for _, key := range []string{"dateformat", "style", "formatter"} {
		s.ignore(key, "times are in RFC 3339, text is in UTF-8", nil)
	}
	s.ignore("arbitrary-fields", "format is text or json", isBool)
}

// rotation reads the rotation settings of a log file, with the rules of ZConfig's logger.
func (b *builder) rotation(s *section, v *LogFile) {
	var when string
	var interval int
	s.bytes("max-size", &v.MaxBytes, 0, math.MaxInt64)
	s.integer("old-files", &v.OldFiles, 0, 10_000)
	pos, given := s.text("when", &when)
	s.integer("interval", &interval, 0, math.MaxInt32)
	if given && when != "" {
		b.warnings.add(pos, "when has no effect: rotate by max-size, or with logrotate", "")
	}
	rotated := v.MaxBytes > 0 || v.OldFiles > 0 || when != "" || interval > 0
	switch {
	case !rotated:
	case v.Standard() && v.Path != "":
		s.fault(s.pos, "%s: %s cannot be rotated", s.title(), v.Path)
	case v.OldFiles == 0:
		s.fault(s.pos, "%s: a log that is rotated needs the key old-files", s.title())
	case v.MaxBytes > 0 && when != "":
		s.fault(s.pos, "%s: give max-size or when, not both", s.title())
	case v.MaxBytes == 0 && when == "":
		s.fault(s.pos, "%s: old-files needs the key max-size", s.title())
	}
}

// AllLevels is lower than every level that is logged.
const AllLevels = slog.LevelDebug - 4

// parseLevel parses a Python log level: a name, or a number from 0 to 50.
func parseLevel(text string) (slog.Level, error) {
	levels := map[string]int64{
		"critical": 50, "fatal": 50, "error": 40, "warn": 30, "warning": 30, "info": 20,
		"blather": 15, "debug": 10, "trace": 5, "all": 1, "notset": 0,
	}
	n, ok := levels[lower(text)]
	if !ok {
		var err error
		if n, err = parseInt(text); err != nil {
			words := []string{"critical", "error", "warning", "info", "blather", "debug", "trace", "all"}
			return 0, fmt.Errorf("%s is not a log level; %s", quote(text), suggest(text, words))
		}
		if n < 0 || n > 50 {
			return 0, fmt.Errorf("%d is not between 0 and 50", n)
		}
	}
	// Python has info at 20 with steps of 10; slog has it at 0 with steps of 4.
	return max(AllLevels, slog.Level((n-20)*4/10)), nil
}

// Facilities maps ZConfig's facility names to priorities.
func Facilities() map[string]syslog.Priority {
	return map[string]syslog.Priority{
		"kern": syslog.LOG_KERN, "user": syslog.LOG_USER, "mail": syslog.LOG_MAIL, "daemon": syslog.LOG_DAEMON,
		"auth": syslog.LOG_AUTH, "syslog": syslog.LOG_SYSLOG, "lpr": syslog.LOG_LPR, "news": syslog.LOG_NEWS,
		"uucp": syslog.LOG_UUCP, "cron": syslog.LOG_CRON, "authpriv": syslog.LOG_AUTHPRIV, "ftp": syslog.LOG_FTP,
		"local0": syslog.LOG_LOCAL0, "local1": syslog.LOG_LOCAL1, "local2": syslog.LOG_LOCAL2, "local3": syslog.LOG_LOCAL3,
		"local4": syslog.LOG_LOCAL4, "local5": syslog.LOG_LOCAL5, "local6": syslog.LOG_LOCAL6, "local7": syslog.LOG_LOCAL7,
	}
}
