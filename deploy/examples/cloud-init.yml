#cloud-config
# The same user data for every VM of a site. Each needs a host name of its own, which becomes its node's name.
# Replace the name, the addresses, the package's URL and the two secrets. Whoever can read this file can join the cluster.
#
# To open the console from your PC, run `ssh -L 7480:127.0.0.1:7480 10.0.0.11`, and in that shell `sudo quire login-link`.
# Open the link in the PC's browser. The login holds on every VM.
#
# If no cluster forms, `sudo quire status` on each VM says why. If the command is missing, read /var/log/cloud-init-output.log.
#
# cloud-init runs this again on a clone or a restored VM. An installed node then keeps its release and its files.
# The files wait in /etc/quire-template, because an upgrade may reboot the VM before runcmd.
write_files:
  - path: /etc/quire-template/node.env
    permissions: "0600"
    content: |
      QUIRE_LOGIN=1
      # To reach the console without SSH, enable this line and allow TCP 7480. It is plain HTTP, for trusted networks or a TLS proxy.
      #QUIRE_CONSOLE=0.0.0.0:7480
      QUIRE_CLUSTER="Acme Berlin"
      QUIRE_PEERS=10.0.0.11,10.0.0.12,10.0.0.13
      QUIRE_SECRET=@/etc/quire/secret
      QUIRE_SETTINGS=/etc/quire/settings.toml
      # Without a dealer, leave this line out.
      QUIRE_CONNECT=@/etc/quire/connect.txt
  - path: /etc/quire-template/secret
    permissions: "0640"
    content: THE OUTPUT OF quire secret create
  - path: /etc/quire-template/connect.txt
    permissions: "0640"
    content: THE CONNECTION STRING FROM YOUR DEALER
  - path: /etc/quire-template/settings.toml
    permissions: "0640"
    content: |
      [discovery]
      segments = ["10.1.0.0/24"]
      # Or a whole /8, in place of that line. A network above a /12 needs confirm_large.
      #segments = [{ prefix = "10.0.0.0/8", confirm_large = true }]

      [[snmp]]
      version = "2c"
      community = "public"
runcmd:
  - set -e
  - if [ -e /etc/quire/secret ] && command -v quire >/dev/null; then rm -rf /etc/quire-template; exit 0; fi
  - getent passwd quire >/dev/null || useradd --system --user-group --home-dir /var/lib/quire --shell /usr/sbin/nologin quire
  - chgrp quire /etc/quire-template/*
  - mkdir -p /etc/quire
  - cp -p /etc/quire-template/* /etc/quire/
  # In an image that has the package, the node already runs without these files.
  - if command -v quire >/dev/null; then systemctl try-restart quire; fi
  # On RHEL 9, name the rpm here. The server may still be starting.
  - package_url='https://files.example.org/quire_0.11.0_amd64.deb'
  - case $package_url in *.rpm*) package=/run/quire.rpm ;; *) package=/run/quire.deb ;; esac
  - curl --fail --location --retry 60 --retry-delay 10 --retry-all-errors --output "$package" "$package_url"
  # The first boot's own updates may hold the package manager's lock.
  - |
    case $package in
      *.rpm) dnf install -y "$package" ;;
      *) apt-get -o DPkg::Lock::Timeout=1800 install -y "$package" ;;
    esac
  # The port for the other nodes. The first command also works before firewalld has started.
  - |
    if command -v firewall-offline-cmd >/dev/null; then
      firewall-offline-cmd --add-port=7440/tcp && systemctl try-reload-or-restart firewalld
    fi
  - rm -r /etc/quire-template
