package main

import (
	"context"
	"errors"
	"flag"
	"os"
	"syscall"

	"github.com/zeoraid/raidstorage/admin"
)

// A machine may have several sites, each with a server of its own, and one may be down. So a verb asks
// the server that somebody has named and no other, and where nobody has named one it takes the
// service's for that of the default address only if people see whom it asks.

// controlVariable is the variable with the control's address for whoever names none. It is noControl where
// only -admin will do, as for a site whose configuration names no control.
const controlVariable = "ZEORAID_ADMIN"

// serviceControl is where the service of the Debian package has its control.
const serviceControl = "/run/zeoraid/control"

// controlDefaults are for who names no control.
type controlDefaults struct {
	set      *flag.FlagSet // tells whether -admin is given; nil: it is if it is not empty
	standard string        // the address that is asked
	service  string        // the socket of a service
}

// given tells whether the control is named on the command line.
func (f *controlFlags) given() bool {
	given := f.set == nil
	if f.set != nil {
		f.set.Visit(func(flag *flag.Flag) { given = given || flag.Name == "admin" })
	}
	return given && f.url != ""
}

// address returns where the control is, and whether somebody has said so.
func (f *controlFlags) address() (address string, named bool) {
	if f.given() {
		return f.url, true
	}
	if address := os.Getenv(controlVariable); address != "" {
		return address, true
	}
	return f.standard, false
}

// unnamed is the error of who asks a site that names no control, else nil.
func (f *controlFlags) unnamed() error {
	if address, _ := f.address(); address == noControl {
		return errors.New("no admin address is configured for this site")
	}
	return nil
}

// isService tells whether the service may be meant: err says that nobody listens at the default
// address, nobody has named another one, and there is a service.
func (f *controlFlags) isService(err error) bool {
	if _, named := f.address(); named || !errors.Is(err, syscall.ECONNREFUSED) {
		return false
	}
	info, err := os.Lstat(f.service)
	return err == nil && info.Mode().Type() == os.ModeSocket
}

// ask asks for the status. Monitoring must not hear that all is well of another server than the one that
// is down, so only people are told of the service instead.
func (e env) ask(ctx context.Context, f *controlFlags) (*admin.Status, error) {
	if err := f.unnamed(); err != nil {
		return nil, err
	}
	st, err := f.client().Status(ctx)
	if f.json || columnsOf(e.stdout) == 0 || !f.isService(err) {
		return st, err
	}
	say(e.stderr, "no server at %s; showing the service at %s:", f.standard, f.service)
	f.url, f.set = f.service, nil // also for the commands that are shown
	return f.client().Status(ctx)
}
