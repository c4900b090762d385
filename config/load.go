package config

import (
	"errors"
	"os"
)

// Options configures [Load].
type Options struct {
	// Getenv looks up the variables of $(NAME) references, as well as HOME (for "~") and ZEO_MSGPACK. Nil
	// means [os.LookupEnv].
	Getenv func(name string) (value string, ok bool)
	// Host is the name of the local host in <cluster>. If it is empty, the host is taken from the variable
	// HOST, or detected from this machine's addresses.
	Host string
}

// Load reads the configuration file at path and the files it includes, up to 256 files and 1 MiB in total.
// It reads certificates to check them, but opens no storage. As in ZEO, relative paths are relative to the
// working directory; only %include paths and the default state-dir are relative to the file.
//
// Load returns an [*Error] that lists all problems. If the file cannot be read, the error wraps the cause.
func Load(path string, opts Options) (*Config, error) {
	l := &loader{getenv: opts.Getenv, host: opts.Host, defines: make(map[string]string), secrets: make(map[string]bool)}
	l.faults.secret = make(map[Pos]bool)
	if l.getenv == nil {
		l.getenv = os.LookupEnv
	}
	text, err := l.read(path)
	if err != nil {
		var pathError *os.PathError
		message := err.Error()
		if errors.As(err, &pathError) {
			message = pathError.Err.Error()
		}
		return nil, &Error{Faults: []Fault{{Pos: Pos{File: path}, Message: message}}, Err: err}
	}
	root := &node{pos: Pos{File: path, Line: 1}}
	p := &parser{loader: l, file: path, chain: []string{absolute(path)}, stack: []*node{root}}
	p.parse(text)
	b := &builder{l: l, config: &Config{Path: path}, claims: make(map[string]Pos)}
	b.warnings.secret = l.faults.secret
	if !p.stop {
		b.build(root)
	}
	if len(l.faults.all) > 0 {
		return nil, &Error{Faults: l.faults.sorted(), Late: l.faults.late == len(l.faults.all)+l.faults.more}
	}
	b.config.Warnings = b.warnings.sorted()
	return b.config, nil
}
