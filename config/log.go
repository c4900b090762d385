package config

import (
	"errors"
	"io"
	"log/slog"
)

// LogOutput holds the open destinations of a log.
type LogOutput struct {
	files   []*rotatingFile
	syslogs []*syslogConn
}

// Logger opens the destinations of the log. stdout and stderr are the writers for the paths STDOUT and
// STDERR. The caller must close the [LogOutput] when it has finished logging.
func (l Log) Logger(stdout, stderr io.Writer) (*slog.Logger, *LogOutput, error) {
	files := l.Files
	if len(files)+len(l.Syslogs) == 0 {
		files = []LogFile{{Path: "STDERR", Level: allLevels}}
	}
	out := &LogOutput{}
	var handlers []slog.Handler
	for _, f := range files {
		w := stderr
		switch {
		case f.Path == "STDOUT":
			w = stdout
		case !f.Standard():
			file, err := openRotating(f)
			if err != nil {
				return nil, nil, errors.Join(err, out.Close())
			}
			out.files = append(out.files, file)
			w = file
		}
		opts := &slog.HandlerOptions{Level: max(l.Level, f.Level)}
		if f.JSON {
			handlers = append(handlers, slog.NewJSONHandler(w, opts))
		} else {
			handlers = append(handlers, slog.NewTextHandler(w, opts))
		}
	}
	for _, target := range l.Syslogs {
		c := &syslogConn{target: target}
		out.syslogs = append(out.syslogs, c)
		handlers = append(handlers, newBySeverity(c, max(l.Level, target.Level)))
	}
	if len(handlers) == 1 {
		return slog.New(handlers[0]), out, nil
	}
	return slog.New(slog.NewMultiHandler(handlers...)), out, nil
}

// Reopen reopens the log files. Call it after they have been renamed, for example by logrotate.
func (o *LogOutput) Reopen() error {
	var errs []error
	for _, f := range o.files {
		errs = append(errs, f.reopen())
	}
	return errors.Join(errs...)
}

// Close closes the destinations. Later messages to log files are lost.
func (o *LogOutput) Close() error {
	var errs []error
	for _, f := range o.files {
		errs = append(errs, f.close())
	}
	for _, c := range o.syslogs {
		errs = append(errs, c.close())
	}
	return errors.Join(errs...)
}
