// Package release tests what people install: a fresh clone, the files that build.sh makes, and the
// files for Kubernetes. test.sh runs it.
//
// It is a module of its own, so that users of FerryMQ do not depend on the modules of Kubernetes.
package release
