# Makes the hosts of the group `quire` a cluster, or upgrades it: ansible-playbook -i inventory.yml site.yml
- name: Quire cluster
  hosts: quire
  become: true
  gather_facts: false
  # An upgrade must not go on to the next node after a failure.
  any_errors_fatal: true
  roles: [quire]
