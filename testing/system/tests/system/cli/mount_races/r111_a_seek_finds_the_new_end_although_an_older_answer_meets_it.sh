#!/bin/bash -e
start_cluster; start_process a; start_mount b sync
python3 -c 'if True:
          import contextlib, os, signal, sys, time
          mount, cpus = int(sys.argv[1]), sorted(os.sched_getaffinity(0))
          def wait_for(holds):
            while not holds(): time.sleep(0.002)
          def read(path):
            with contextlib.suppress(OSError): return open(path).read()
            return ""
          def state(pid): return read(f"/proc/{pid}/stat").rsplit(") ", 1)[1][0]
          def pause():
            os.kill(mount, signal.SIGSTOP)
            threads = lambda: os.listdir(f"/proc/{mount}/task")
            wait_for(lambda: all("State:\tT" in read(f"/proc/{mount}/task/{id}/status") for id in threads()))
          def start(work):
            pid = os.fork()
            if pid == 0: os._exit(work())
            return pid
          def start_request(cpu, call):
            began, says = os.pipe()
            pid = start(lambda: os.sched_setaffinity(0, {cpu}) or os.write(says, b"x") and call())
            os.read(began, 1); wait_for(lambda: state(pid) != "R")
            return pid
          def occupy_cpu(says):
            os.sched_setaffinity(0, cpus[-1:]); end = time.time() + 0.5
            with contextlib.suppress(OSError): os.sched_setscheduler(0, os.SCHED_FIFO, os.sched_param(1))
            os.write(says, b"x")
            while time.time() < end: pass
            return 0
          for round in range(3):
            writer = os.open(f"b/{round}", os.O_RDWR | os.O_CREAT); os.write(writer, bytes(9000))
            reader = os.open(f"a/{round}", os.O_RDONLY); os.read(reader, 9000)
            os.ftruncate(writer, 200); assert os.lseek(reader, 0, os.SEEK_END) == 200
            pause(); asker = start_request(cpus[-1], lambda: os.fstat(reader).st_size)
            began, says = os.pipe(); hog = start(lambda: occupy_cpu(says)); os.read(began, 1)
            # The answer makes the asker ready to run. It may also have ended, if nothing could keep it from its CPU.
            os.kill(mount, signal.SIGCONT); wait_for(lambda: state(asker) in "RZ")
            os.ftruncate(writer, 10); pause()
            seeker = start_request(cpus[0], lambda: os.lseek(reader, 0, os.SEEK_END))
            os.kill(hog, signal.SIGKILL); wait_for(lambda: state(asker) != "R"); os.kill(mount, signal.SIGCONT)
            end = os.waitstatus_to_exitcode(os.waitpid(seeker, 0)[1]); assert end == 10, end' "$process"
