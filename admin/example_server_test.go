package admin_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"

	"github.com/zeoraid/raidstorage"
	"github.com/zeoraid/raidstorage/admin"
	"github.com/zeoraid/raidstorage/memstorage"
	"github.com/zeoraid/raidstorage/monitor"
)

// serveAdmin monitors mirror, and serves its admin API on l until ctx is done.
func serveAdmin(ctx context.Context, mirror *raidstorage.Mirror, l net.Listener, token, alertProgram string) error {
	watcher, err := monitor.New(monitor.Config{Mirror: mirror, Name: "main", Program: alertProgram})
	if err != nil {
		return err
	}
	defer watcher.Close()
	server, err := admin.New(admin.Config{
		Mirrors:  map[string]*raidstorage.Mirror{"main": mirror},
		Monitors: map[string]*monitor.Monitor{"main": watcher},
		Token:    token,
	})
	if err != nil {
		return err
	}
	served := make(chan error, 1)
	go func() { served <- server.Serve(l) }()
	select {
	case err = <-served:
	case <-ctx.Done():
	}
	return errors.Join(err, server.Shutdown(context.WithoutCancel(ctx)))
}

// This example adds monitoring and the admin API to a custom server, and requests the status.
func Example_monitor() {
	ctx, stop := context.WithCancel(context.Background())
	mirror, err := raidstorage.Open(ctx, raidstorage.Config{
		Membership: &raidstorage.MemoryRegister{},
		Backends:   []raidstorage.Backend{memstorage.Backend("one"), memstorage.Backend("two")},
	})
	if err != nil {
		log.Fatal(err)
	}
	defer mirror.Close()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	const token = "a long random secret"
	ended := make(chan error, 1)
	go func() { ended <- serveAdmin(ctx, mirror, l, token, "") }()

	client := admin.Client{URL: "http://" + l.Addr().String(), Token: token}
	status, err := client.Status(ctx)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(status.Mirrors[0].Name, "is", status.Mirrors[0].Condition)
	stop()
	fmt.Println("shutdown:", <-ended)
	// Output:
	// main is optimal
	// shutdown: <nil>
}
