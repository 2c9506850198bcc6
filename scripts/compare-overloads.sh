#!/bin/sh
# Compares the outputs of make test-overload-random on an old build and a new one. It fails if a neighbour has
# less than 80 % of its old rate in each new run that has its seed.
#
#   scripts/compare-overloads.sh OLD NEW [NEW...]
if [ $# -lt 2 ]; then
	echo "usage: $0 OLD NEW [NEW...]" >&2
	exit 2
fi
awk -F ' [|] ' '/^overload [^ ]+ [|] / {
	for (i = split($3, neighbours, " "); i > 0; i--) {
		split(neighbours[i], part, /[=%]/)
		key = $1 ": " part[1]
		if (FILENAME == ARGV[1]) {
			old[key] = part[2]
			load[key] = $2
		} else if (key in old && load[key] == $2) {
			rates[key] = rates[key] " " part[2] " %"
			if (part[2] >= 0.8 * old[key]) kept[key] = 1
		}
	}
}
END {
	for (key in rates) {
		compared++
		if (!(key in kept)) {
			print key " had " old[key] " %, and now has" rates[key]
			slower++
		}
	}
	printf "neighbours: compared=%d slower=%d\n", compared, slower
	exit slower || !compared
}' "$@"
