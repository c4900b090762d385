// Command start is the entry point of the container, which has no shell. It creates the database
// directories in empty volumes, sets defaults for the variables of zeo.conf, and runs "zeoraid serve"
// with its own arguments. If ZEORAID_HOSTS is set, it generates the configuration of a cluster instead of
// using zeo.conf. With -reload, it generates that file again, and has the running server apply it. With
// -healthy, its exit status reports whether the server accepts commits or, in a cluster, whether it responds.
// If its first argument is not a flag, it runs that command of zeoraid with the variables of the server.
// The image also installs it as the zeoraid in PATH, so that the commands in hints work as they are printed.
package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/zeoraid/raidstorage/internal/base/logwriter"
)

// These paths are relative to the root.
const (
	confPath    = "app/etc/zeo.conf"
	programPath = "app/bin/zeoraid"
)

func main() {
	if filepath.Base(os.Args[0]) == "zeoraid" {
		status, err := wrap("/", os.Args[1:])
		if err != nil {
			fmt.Fprintln(stderr(), "zeoraid:", err)
			status = 3 // as zeoraid does for an unusable configuration
		}
		os.Exit(status)
	}
	os.Exit(run("/", os.Args[1:]))
}

// stderr returns a writer for one message. A log driver that has stalled must not prevent a start.
func stderr() io.Writer { return logwriter.New(os.Stderr) }

// wrap runs zeoraid. Only a command that names the server's configuration gets all its variables.
// With a configuration that needs them, "serve" does what start does.
func wrap(root string, args []string) (status int, err error) {
	program := filepath.Join(root, programPath)
	switch i := configIndex(root, args); {
	case i < 0:
		err = selectAdmin()
	case args[0] != "serve":
		err = setUpCommand(root, args)
	case needsVariables(root):
		conf, err := setUp(root)
		if err != nil {
			return 0, err
		}
		args[i] = withPath(args[i], conf)
		return supervise(program, append([]string{"zeoraid"}, args...))
	}
	if err != nil {
		return 0, err
	}
	return 0, syscall.Exec(program, append([]string{"zeoraid"}, args...), os.Environ())
}

// needsVariables reports whether the configuration is generated, or is the image's own or a variant of it.
func needsVariables(root string) bool {
	conf, _ := os.ReadFile(filepath.Join(root, confPath)) // the server reports an error
	return len(listVariable(hostsVariable)) > 0 || strings.Contains(string(conf), "$("+stateVariable+")")
}

// withPath replaces the path in the argument FILE or -config=FILE.
func withPath(arg, path string) string { return arg[:strings.Index(arg, "=")+1] + path }

func run(root string, flags []string) (status int) {
	var conf string
	var err error
	if len(flags) == 1 && flags[0] == "-healthy" {
		err = healthy("127.0.0.1:8180")
	} else if len(flags) == 1 && flags[0] == "-reload" {
		status, err = reload(root)
	} else if len(flags) > 0 && !strings.HasPrefix(flags[0], "-") {
		status, err = runCommand(root, flags)
	} else if conf, err = setUp(root); err == nil {
		status, err = supervise(filepath.Join(root, programPath), append([]string{"zeoraid", "serve", "-config", conf}, flags...))
	}
	if err != nil {
		fmt.Fprintln(stderr(), "start:", err)
		return 1
	}
	return status
}

// setUp prepares the files and the environment of the server, and returns the path of its configuration.
func setUp(root string) (conf string, err error) {
	if conf, err = configure(root); err != nil {
		return "", err
	}
	return conf, errors.Join(selectOptions(conf), prepare(root, hasCluster(conf)))
}

// runCommand runs a command that reads the server's configuration, and so needs its variables.
func runCommand(root string, args []string) (status int, err error) {
	if err := setUpCommand(root, args); err != nil {
		return 0, err
	}
	return supervise(filepath.Join(root, programPath), append([]string{"zeoraid"}, args...))
}

// setUpCommand sets the server's variables. In a cluster, it replaces zeo.conf in args with the generated
// file: zeo.conf describes another mirror in the same volume. It changes no existing file, because the server
// may be running.
func setUpCommand(root string, args []string) error {
	conf := filepath.Join(root, confPath)
	if len(listVariable(hostsVariable)) > 0 {
		conf = filepath.Join(root, generatedPath)
		if i := configIndex(root, args); i > 0 {
			args[i] = withPath(args[i], conf)
			if _, err := os.Stat(conf); errors.Is(err, fs.ErrNotExist) { // a one-off container
				if _, err := configure(root); err != nil {
					return err
				}
			}
		}
	}
	_, err := setDefaults(root, hasCluster(conf))
	return errors.Join(err, selectOptions(conf), selectAdmin())
}

// configIndex returns the index of the argument that names one of the image's configuration files, or -1.
func configIndex(root string, args []string) int {
	return slices.IndexFunc(args, func(arg string) bool {
		path, _ := filepath.Abs(arg[strings.Index(arg, "=")+1:]) // also -config=FILE
		return path == filepath.Join(root, confPath) || path == filepath.Join(root, generatedPath)
	})
}

// prepare creates missing directories in the volumes, and sets defaults for unset variables.
func prepare(root string, cluster bool) error {
	// data/log is for the zeo.conf of plone-zeo.
	dirs := []string{"data/filestorage", "data/blobstorage", "data/log", "copy/filestorage", "copy/blobstorage"}
	if state, err := setDefaults(root, cluster); err != nil {
		return err
	} else if state != "" {
		dirs = append(dirs, state)
	}
	for _, dir := range dirs {
		err := os.MkdirAll(filepath.Join(root, dir), 0o700)
		volume, _, _ := strings.Cut(dir, "/")
		if errors.Is(err, fs.ErrPermission) {
			err = fmt.Errorf("%w; the volume /%s must belong to user %d: run chown -R %[3]d:%d on its directory on the host",
				err, volume, os.Getuid(), os.Getgid())
		}
		switch {
		case cluster && volume == "copy": // the other replicas are usually on other hosts
		case err != nil && hasRecord(os.Getenv(stateVariable)): // the mirror decides whether it can start without that disk
			fmt.Fprintln(stderr(), "start:", err)
		case err != nil:
			return err
		}
	}
	return nil
}

// setDefaults sets the variables of zeo.conf that are unset. If it chooses the state directory, it
// returns it, relative to root.
func setDefaults(root string, cluster bool) (state string, err error) {
	if _, ok := os.LookupEnv(stateVariable); !ok {
		if state, err = stateDir(root, isMount(filepath.Join(root, "state"))); err != nil {
			return "", err
		}
		if err := os.Setenv(stateVariable, filepath.Join(root, state)); err != nil {
			return "", err
		}
	}
	queueSize := "100"
	if cluster { // as without the key, so that clients keep their caches after a failover
		queueSize = "10000"
	}
	for _, v := range [][2]string{
		{"ZEO_PORT", "8100"}, {"ZEO_READ_ONLY", "false"}, {"ZEO_INVALIDATION_QUEUE_SIZE", queueSize}, {"ZEO_PACK_KEEP_OLD", "true"},
	} {
		if _, ok := os.LookupEnv(v[0]); !ok {
			if err := os.Setenv(v[0], v[1]); err != nil {
				return "", err
			}
		}
	}
	return state, nil
}

// stateVariable names the directory of the membership record.
const stateVariable = "ZEORAID_STATE"

// stateDir returns the default of stateVariable, relative to root. It prefers the volume /state,
// because the disk of the first backend may fail. An existing membership record takes precedence:
// without it, a stale backend could be taken as in sync.
func stateDir(root string, volume bool) (string, error) {
	const beside, apart = "data/zeoraid-state", "state/zeoraid-state"
	readable := func(dir string) bool {
		_, err := os.Stat(filepath.Join(root, dir, "membership.json"))
		return err == nil
	}
	switch here, there := hasRecord(filepath.Join(root, beside)), hasRecord(filepath.Join(root, apart)); {
	case here && there && readable(apart) && !readable(beside): // the disk of the first backend has failed
		return apart, nil
	case here && there:
		return "", fmt.Errorf("found two membership records, in /%s and in /%s; select the current one, "+
			"usually the one with the newer membership.json, with the variable %s", beside, apart, stateVariable)
	case here && volume:
		fmt.Fprintf(stderr(), "start: the membership record stays in /%s. To move it to /%s, wait until all backends are in sync, "+
			"stop the container, delete the old directory, and start the container again\n", beside, apart)
	case there || !here && volume:
		return apart, nil
	}
	return beside, nil
}

// hasRecord reports whether dir has, or may have, a membership record.
func hasRecord(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, "membership.json"))
	return !errors.Is(err, fs.ErrNotExist)
}

// isMount reports whether path is a mount point.
func isMount(path string) bool {
	mounts, err := os.ReadFile("/proc/self/mountinfo")
	if err != nil {
		return false
	}
	for line := range strings.Lines(string(mounts)) {
		if fields := strings.Fields(line); len(fields) > 4 && fields[4] == path {
			return true
		}
	}
	return false
}

// healthy checks /readyz of the admin API. In a cluster any response counts: only the leader is ready,
// and an orchestrator that replaced the others would destroy the quorum. It speaks HTTP directly, which
// keeps net/http out of the binary.
func healthy(control string) error {
	conn, err := net.DialTimeout("tcp", control, 5*time.Second)
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(5 * time.Second)); err != nil {
		return err
	}
	if _, err := fmt.Fprint(conn, "GET /readyz HTTP/1.0\r\nHost: localhost\r\n\r\n"); err != nil {
		return err
	}
	answer := bufio.NewScanner(conn)
	if !answer.Scan() {
		return fmt.Errorf("no response from the admin API: %w", answer.Err())
	}
	if fields := strings.Fields(answer.Text()); len(fields) < 2 || fields[1] != "200" {
		for answer.Scan() && answer.Text() != "" {
			if strings.HasPrefix(answer.Text(), "Zeoraid-Cluster-Host:") {
				return nil
			}
		}
		answer.Scan()
		return fmt.Errorf("not ready: %q", answer.Text())
	}
	return nil
}
