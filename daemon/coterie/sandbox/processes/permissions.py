"""The devices and capabilities that remain available to a job in every kind of sandbox."""

DEVICES = ("null", "zero", "full", "random", "urandom", "tty", "fuse", "kvm", "nvidiactl", "nvidia-uvm")
"""The devices that a job can see if they exist. The host's file permissions still apply."""

# The capabilities that root keeps in order to unpack archives and switch users: chown, dac_override, fowner, fsetid,
# kill, setgid, setuid, net_bind_service and sys_chroot. It also keeps setfcap, which it needs to be root in a nested
# user namespace (`unshare -Ur`). See capabilities(7) and user_namespaces(7).
ROOT_CAPABILITIES = (0, 1, 3, 4, 5, 6, 7, 10, 18, 31)
