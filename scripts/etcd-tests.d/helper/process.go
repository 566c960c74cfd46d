// Starts and kills processes, and waits for conditions.
//
// The helper reports its own errors by panicking, because some tests call it from other goroutines
// or without a testing.T. Each test runs in its own process, so a panic affects no other test.

package integration

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"
)

func check(err error) {
	if err != nil {
		panic(fmt.Errorf("cluster helper: %w", err))
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// await polls until the condition is true, and panics after setupTimeout.
func await(description string, condition func() bool) {
	for start := time.Now(); !condition(); time.Sleep(pollInterval) {
		if time.Since(start) > setupTimeout {
			check(fmt.Errorf("gave up waiting until %s", description))
		}
	}
}

func runTool(name string, arguments ...string) {
	if output, err := exec.Command(name, arguments...).CombinedOutput(); err != nil {
		check(fmt.Errorf("%s: %w: %s", name, err, output))
	}
}

// process is a node or a sidecar.
type process struct {
	name    string
	command *exec.Cmd
	exited  chan struct{}
}

// startPaxos runs `paxos` with the given group ID, by which the firewall recognises it.
func startPaxos(name string, group int, arguments ...string) *process {
	path := filepath.Join(os.Getenv("ETCD_TESTS_LOGS"), name+".log")
	log := must(os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644))
	defer log.Close()
	command := exec.Command(os.Getenv("ETCD_TESTS_PAXOS"), arguments...)
	command.Stdout, command.Stderr = log, log
	command.SysProcAttr = &syscall.SysProcAttr{Credential: &syscall.Credential{Gid: uint32(group)}}
	check(command.Start())
	p := &process{name, command, make(chan struct{})}
	go p.supervise()
	return p
}

// supervise fails the test if the process exits without having been killed by the helper.
func (p *process) supervise() {
	err := p.command.Wait()
	if p.command.ProcessState.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL {
		check(fmt.Errorf("%s exited by itself: %v", p.name, err))
	}
	close(p.exited)
}

func (p *process) isRunning() bool {
	select {
	case <-p.exited:
		return false
	default:
		return true
	}
}

func (p *process) kill() {
	if p.isRunning() {
		check(p.command.Process.Kill())
		<-p.exited
	}
}
