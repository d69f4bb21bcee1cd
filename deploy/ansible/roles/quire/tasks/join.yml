- name: Start the service
  ansible.builtin.systemd: {name: quire, state: started, enabled: true}

- name: Create the cluster
  ansible.builtin.command: quire init {{ quire_node_options }} -- {{ quire_cluster | quote }}
  when: not quire_is_member and inventory_hostname == quire_first

- name: Join the cluster
  when: not quire_is_member and inventory_hostname != quire_first
  block:
    - name: Create a join token
      ansible.builtin.command: quire token create --line --ttl 10m
      delegate_to: "{{ quire_first }}"
      register: quire_join_line
      no_log: true
    # The line is `echo TOKEN | sudo quire join ADDRESS`. The token goes by standard input, and so stays out of the process list.
    # An IPv6 address is quoted already.
    - name: Join
      ansible.builtin.command:
        cmd: quire join {{ quire_join_line.stdout.split() | last }} {{ quire_node_options }} {{ '--witness' if quire_witness }}
        stdin: "{{ quire_join_line.stdout.split()[1] }}"
      throttle: 1
      register: quire_joined
      no_log: true
      failed_when: false
    - name: Report a failed join
      ansible.builtin.fail:
        msg: "{{ quire_joined.stderr }}"
      when: quire_joined.rc != 0
