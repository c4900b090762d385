// Mutation breaks the conditions of the packages that delete, overwrite or choose data, one at a time, and reports those whose
// loss fails no test. Run it in the root of a scratch clone, because a broken guard may delete the wrong files.
//
//	go run ./tests/mutation -sample 100    tests a random sample
//	go run ./tests/mutation -list          lists all mutants, with their numbers
//	go run ./tests/mutation 17 4711        tests those
//
// A mutant makes a condition or one of its operands always true or always false, or omits an fsync. A survivor needs a test if it
// could lose data or serve wrong data. About half of a random sample survives, and most of those only cost time, change a message,
// or are covered by a second check.
// After any of the commands above, this tries a new test on one mutant:
//
//	RAIDSTORAGE_MUTANT=4711 go test -overlay .cache/mutation/overlay.json -tags long -run NAME ./PACKAGE
//
// General tools compile and run a whole suite for each mutant, which takes minutes here, because most of the mirror's tests are in other
// packages. This one compiles all mutants at once. It then runs each test alone, to learn in which of them a mutant would change a
// value, and tries only those. That first pass takes about ten minutes, and is kept until a condition changes.
package main

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"
)

type options struct {
	list   bool
	sample int
	seed   uint64
	budget time.Duration
	jobs   int
	chosen []string
}

func main() {
	var o options
	flag.BoolVar(&o.list, "list", false, "only list the mutants")
	flag.IntVar(&o.sample, "sample", 100, "the number of random mutants, unless some are named")
	flag.Uint64Var(&o.seed, "seed", 1, "selects the sample")
	flag.DurationVar(&o.budget, "budget", time.Minute, "the processor time after which no further test is tried on a mutant")
	flag.IntVar(&o.jobs, "jobs", 2*runtime.NumCPU(), "the number of tests that run at once")
	flag.Parse()
	o.chosen = flag.Args()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	err := run(ctx, o)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "mutation:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, o options) error {
	work, err := filepath.Abs(".cache/mutation")
	if err != nil {
		return err
	}
	tree, err := instrument(ctx, work)
	if err != nil {
		return err
	}
	if o.list {
		for _, m := range tree.mutants {
			fmt.Println(m)
		}
		return nil
	}
	chosen, err := o.choose(tree.mutants)
	if err != nil {
		return err
	}
	s, err := prepareSuite(ctx, tree, work, o.jobs)
	if err != nil {
		return err
	}
	group, ctx := errgroup.WithContext(ctx)
	group.SetLimit(o.jobs)
	for _, m := range chosen {
		group.Go(func() error {
			verdict, err := s.judge(ctx, m, o.budget)
			if err == nil {
				fmt.Printf("%s\t%v\n", verdict, m)
			}
			return err
		})
	}
	return group.Wait()
}

func (o options) choose(all []mutant) (chosen []mutant, _ error) {
	for _, text := range o.chosen {
		id, err := strconv.Atoi(text)
		if err != nil || id < 1 || id > len(all) {
			return nil, fmt.Errorf("there is no mutant %q", text)
		}
		chosen = append(chosen, all[id-1])
	}
	if chosen == nil {
		for _, i := range rand.New(rand.NewPCG(o.seed, 0)).Perm(len(all))[:min(max(o.sample, 0), len(all))] {
			chosen = append(chosen, all[i])
		}
	}
	return chosen, nil
}
