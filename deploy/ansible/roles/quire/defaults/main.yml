# The inventory group whose hosts form one cluster.
quire_group: quire
# Required: the .deb of `quire` on the machine that runs Ansible.
quire_package: ""
# The name of a new cluster.
quire_cluster: "{{ quire_group }}"

# For each host; used only when it creates or joins the cluster.
quire_name: "{{ inventory_hostname_short if inventory_hostname is search('^[A-Za-z]') else '' }}"
quire_zone: ""
# Where the other nodes reach this one, as ADDRESS:7440. Empty: the host's own address.
quire_advertise: ""
quire_witness: false

# The contents of /etc/quire/node.env, such as {QUIRE_CONSOLE: "0.0.0.0:7480"}. Empty leaves the file as it is.
# Unless QUIRE_LOGIN is set here, a new member gets QUIRE_LOGIN=1 and an existing one keeps what it has.
quire_environment: {}
# A settings file on the machine that runs Ansible; it may be encrypted with ansible-vault. It replaces the cluster's settings.
quire_settings: ""
# The Web Admin's connection string, for a cluster that is not enrolled yet. Keep it in a vault.
quire_connect: ""

# Seconds that a restarted node may take to catch up.
quire_timeout: 300
