package readahead

// queue is a binary heap of links, the most probable first. container/heap would allocate for each.
type queue []link

func (q *queue) push(l link) {
	h := append(*q, l)
	for i := len(h) - 1; i > 0 && h[i].p > h[(i-1)/2].p; i = (i - 1) / 2 {
		h[i], h[(i-1)/2] = h[(i-1)/2], h[i]
	}
	*q = h
}

func (q *queue) pop() link {
	h := *q
	top, n := h[0], len(h)-1
	h[0], h = h[n], h[:n]
	for i, child := 0, 1; child < n; i, child = child, 2*child+1 {
		if child+1 < n && h[child+1].p > h[child].p {
			child++
		}
		if h[i].p >= h[child].p {
			break
		}
		h[i], h[child] = h[child], h[i]
	}
	*q = h
	return top
}
