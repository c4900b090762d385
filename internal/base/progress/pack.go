package progress

import "context"

// The durations of the steps of a pack relative to rewriting one backend, as measured on files.
const (
	findWeight    = 1.0
	cleanUpWeight = 1.0 // for each backend; mostly the removal of blobs
	compareWeight = 0.5
	// rateLimitedWeight makes a comparison with a rate limit, which says nothing about the other steps, outweigh them.
	rateLimitedWeight = 50.0
)

// Pack is the Meter of a mirror's pack, which compares the backends, finds the garbage, rewrites them one at a
// time, and may compare them again. Only the goroutine that runs the pack may call its own methods.
type Pack struct {
	Meter
	backends  float64
	gc        bool
	agreed    float64 // the weight of the first comparison, once it has begun
	identical bool    // there will be no second one
}

// Plan starts an attempt to pack the given number of backends. With 0, the progress is unknown until
// the comparison, as it must be if some backends pack on their own.
func (p *Pack) Plan(backends int, findsGarbage bool) {
	p.Reset()
	p.backends = float64(backends)
	p.gc = findsGarbage
	p.agreed = 0
	p.identical = false
}

// Agree returns the context for the call that precedes the search for garbage, if there is one.
func (p *Pack) Agree(ctx context.Context, isRateLimited bool) context.Context {
	p.agreed = compareWeight
	if isRateLimited {
		p.agreed = rateLimitedWeight
	}
	return p.step(ctx, 0, p.agreed/p.total())
}

// SkipComparison removes the last step from the plan.
func (p *Pack) SkipComparison() { p.identical = true }

// Find returns the context for the call that finds the garbage.
func (p *Pack) Find(ctx context.Context) context.Context {
	return p.step(ctx, p.agreed/p.total(), p.after(0))
}

// Rewrite returns the context for the call that rewrites backend i, counting from 0.
func (p *Pack) Rewrite(ctx context.Context, i int) context.Context {
	return p.step(ctx, p.after(float64(i)), p.after(float64(i+1)))
}

// CleanUp returns the context for the call that ends the staged pack of backend i.
func (p *Pack) CleanUp(ctx context.Context, i int) context.Context {
	from := p.backends + float64(i)*cleanUpWeight
	return p.step(ctx, p.after(from), p.after(from+cleanUpWeight))
}

// Compare begins the last step.
func (p *Pack) Compare() *Step { return p.Begin(p.after(p.backends*(1+cleanUpWeight)), 1) }

func (p *Pack) step(ctx context.Context, from, to float64) context.Context {
	if p.backends == 0 {
		return WithStep(ctx, nil) // hide the step of an enclosing mirror
	}
	return WithStep(ctx, p.Begin(from, to))
}

// after returns the fraction that is done after the search for garbage and the work of n rewrites.
func (p *Pack) after(n float64) float64 { return (p.beforeRewrites() + n) / p.total() }

func (p *Pack) beforeRewrites() float64 {
	if p.gc {
		return p.agreed + findWeight
	}
	return p.agreed
}

func (p *Pack) total() float64 {
	total := p.beforeRewrites() + p.backends*(1+cleanUpWeight)
	if p.backends != 1 && !p.identical {
		total += compareWeight
	}
	return total
}
