#cloud-config
# The same user data for every VM of a site. Each needs a host name of its own, which becomes its node's name.
# Replace the name, the addresses, the package's URL and the two secrets. Whoever can read this file can join the cluster.
write_files:
  - path: /etc/quire/node.env
    permissions: "0600"
    content: |
      QUIRE_LOGIN=1
      QUIRE_CLUSTER="Acme Berlin"
      QUIRE_PEERS=10.0.0.11,10.0.0.12,10.0.0.13
      QUIRE_SECRET=@/etc/quire/secret
      QUIRE_SETTINGS=/etc/quire/settings.toml
      # Without a dealer, leave this line out.
      QUIRE_CONNECT=@/etc/quire/connect.txt
  - path: /etc/quire/secret
    permissions: "0640"
    content: THE OUTPUT OF quire secret create
  - path: /etc/quire/connect.txt
    permissions: "0640"
    content: THE CONNECTION STRING FROM YOUR DEALER
  - path: /etc/quire/settings.toml
    permissions: "0640"
    content: |
      [discovery]
      segments = ["10.1.0.0/24"]

      [[snmp]]
      version = "2c"
      community = "public"
runcmd:
  - useradd --system --user-group --home-dir /var/lib/quire --shell /usr/sbin/nologin quire
  - chgrp quire /etc/quire/secret /etc/quire/connect.txt /etc/quire/settings.toml
  # On RHEL 9, in place of both lines: dnf install -y URL-OF-THE-RPM
  - curl --fail --location --retry 10 --output /run/quire.deb https://files.example.org/quire_0.7.0_amd64.deb
  - apt-get install -y /run/quire.deb
