# The security promises in docs/reference/security-tests.md, each with the tests that check it. A test is named by its
# function, or by its file's path. Links are relative to that page. Run `make generate` after a change.

- subject: Policy and quotas
  promises:
    - promise: >-
        A machine never runs a job that its owner's [policy](../operation/policy.md) rejects. This includes actions that
        are used by other actions.
      tests:
        - test_machine_does_not_run_jobs_that_its_policy_denies
        - test_plan_that_violates_the_policy_is_denied
        - test_denied_action_inside_a_local_action_fails_its_step
        - test_a_lockfile_cannot_replace_the_version_that_a_policy_allows
        - test_a_placeholder_never_runs_steps
    - promise: >-
        A machine cannot bypass the policy's `submitters` list by using another machine or its name.
      tests:
        - test_triggered_run_is_owned_by_its_submitter_and_its_registrant
        - test_resolved_name_cannot_be_taken_over
        - test_a_due_schedule_does_not_start_the_files_of_a_submitter_that_replaces_it
    - promise: >-
        A dispatch, its reruns and the runs that follow it count as jobs of the machine that requested it.
      tests:
        - test_a_dispatch_and_its_rerun_count_as_their_requesters
        - test_a_workflow_run_counts_as_a_job_of_the_member_that_requested_its_cause
    - promise: >-
        The owner of a machine can see whose jobs ran on it. The audit log records the names of their secrets, never the
        values.
      tests:
        - test_records_secret_names_but_not_their_values
    - promise: >-
        A machine that floods another can fill only its own disk quota there, apart from [events and the files that you
        request](../operation/policy.md). That machine is notified, and other machines are still served.
      tests:
        - test_member_over_its_quota_is_rejected_while_others_are_served
        - test_events_count_toward_the_quota
        - test_interrupted_downloads_count_toward_the_quota
        - test_reading_a_plan_or_a_registration_does_not_bypass_the_quota
        - test_step_records_count_toward_the_quota
        - test_a_log_that_exceeds_the_quota_is_shown_but_not_stored
    - promise: >-
        A machine cannot starve other machines by submitting many tasks or high-priority tasks.
      tests:
        - test_member_with_fewer_running_tasks_precedes_priority
        - test_urgent_tasks_cannot_starve_another_member_on_one_slot
        - test_urgent_tasks_cannot_starve_another_member_on_one_worker

- subject: Job isolation
  note: >-
    These promises do not cover [the machine's container engine](../concepts/security.md#known-risks), which only
    trusted jobs can use. At `landlock`, steps can make [some changes](../concepts/isolation.md) outside their
    directories, such as truncating files before Linux 6.2.
  promises:
    - promise: >-
        Only an admin can set the [image](../guides/images.md) of a label, and unpacking an image writes nothing outside
        its directory. The strict sandbox also applies in an image.
      tests:
        - test_only_an_admin_can_set_an_image
        - test_a_hostile_layer_writes_nothing_outside_its_directory
        - test_the_strict_sandbox_has_the_image_but_not_the_owners_files
    - promise: >-
        A job cannot read the daemon's key or the files of other jobs (`bwrap`, `landlock`).
      tests:
        - test_daemon_key_and_other_workspaces_are_unreadable
    - promise: >-
        A container action cannot use a hidden file as its Dockerfile, in an `#include` or as a base image (`bwrap`,
        `landlock`).
      tests:
        - test_a_dockerfile_and_its_base_image_cannot_be_hidden_files
    - promise: >-
        A job's [own container engine](../guides/docker.md) gives it no access beyond its sandbox, even in a build or a
        privileged container.
      tests:
        - test_a_build_reaches_neither_hidden_files_nor_the_machines_loopback
        - test_a_link_that_becomes_a_directory_leads_no_file_out_of_the_copy
        - test_two_jobs_build_an_image_and_publish_the_same_port
    - promise: >-
        A job cannot change or supply the images in the own engine of a job that cannot restore its caches. An image
        that was pulled with `credentials` reaches only the jobs that can.
      tests:
        - test_an_image_is_pulled_once_and_no_job_can_change_it
        - test_a_job_cannot_supply_the_image_of_another_repository
        - test_an_image_with_credentials_stays_in_its_cache_scope
    - promise: >-
        The [layers](../guides/docker.md) of a job reach only the jobs that can restore its caches.
      tests:
        - test_layers_follow_the_scopes_of_the_cache
        - test_an_image_whose_instructions_have_a_secret_is_not_saved
    - promise: >-
        A job cannot modify the machine's tool cache (`bwrap`, `landlock`).
      tests:
        - test_a_job_cannot_modify_the_tool_cache
    - promise: >-
        Jobs get the user names, passwords and npm tokens in [package mirror settings](../guides/tools.md) only with
        `job_mirror_credentials`.
      tests:
        - test_mirrors_are_passed_without_credentials
    - promise: >-
        A public package never replaces one from a [private index](../guides/packages.md#private-indexes) in your lock file
        or settings, and the login for that index travels only as a secret.
      tests:
        - test_a_locked_package_keeps_its_index_and_its_hash
        - test_pip_never_falls_back_from_an_index_that_the_machine_cannot_use
        - test_a_login_comes_only_from_the_secret_or_from_the_machine
    - promise: >-
        A job cannot read the keys of other daemons on the machine, if those keys are in the default locations (`bwrap`,
        `landlock`).
      tests:
        - test_keys_of_other_local_coteries_are_unreadable
    - promise: >-
        A job's writes outside its own directories are visible only to that job (`bwrap`) or are denied (`landlock`).
      tests:
        - test_writes_outside_the_workspace_do_not_reach_the_host
        - test_system_changes_by_root_are_private_to_the_job
    - promise: >-
        A job cannot read files that the daemon's user cannot read, even when the job acts as root on its own overlay
        mounts.
      tests:
        - test_job_cannot_read_files_that_its_user_cannot_read
    - promise: >-
        Steps cannot use the control socket at any isolation level, unless [another
        service](../concepts/security.md#known-risks) acts for them. Their connections do not lock its users out.
      tests:
        - test_control_socket_rejects_steps
        - test_rejected_clients_do_not_use_up_the_connections
    - promise: >-
        A job's [task credential](../guides/workers.md) can only submit tasks and read those of its run.
      tests:
        - test_job_submits_tasks_and_reads_only_those_of_its_run
    - promise: >-
        With `isolation: walled`, a machine that has no working sandbox accepts no jobs.
      tests:
        - test_walled_declines_jobs_if_no_sandbox_works
    - promise: >-
        A fork bomb, excessive memory use or an endlessly growing file terminates only the job that caused it. What the
        daemon holds for a job's steps, such as outputs and the results of expressions, has [limits of its
        own](limits.md), but [planning](../concepts/security.md#known-risks) does not.
      tests:
        - test_process_limit_stops_a_fork_bomb
        - test_memory_limit_is_enforced
        - test_kernel_enforces_the_memory_limit
        - test_file_size_limit_is_enforced
        - test_a_finished_upload_leaves_no_blocks_on_disk
        - test_uploads_blocks_and_download_urls_are_limited
        - test_connections_beyond_the_limit_use_no_descriptors_of_the_daemon
        - test_a_large_version_file_is_parsed_inside_the_job
        - test_the_directory_of_a_forged_single_file_artifact_is_not_loaded
        - test_the_values_that_commands_store_are_limited
        - test_the_values_of_a_job_share_one_limit
        - test_the_parts_of_an_expression_share_one_limit
    - promise: >-
        Shared memory counts toward the memory limit, even without control groups, unless a job [hides
        it](../concepts/security.md#known-risks).
      tests:
        - test_shared_memory_counts
    - promise: >-
        Files in /dev/shm and System V segments count toward the memory limit and are deleted when their job finishes
        (`bwrap`; `landlock` as root).
      tests:
        - test_unattached_shared_memory_counts
        - test_private_shared_memory_is_removed_after_the_job
    - promise: >-
        The shared memory of other programs is never deleted.
      tests:
        - test_host_shared_memory_is_never_removed
    - promise: >-
        If a job uses the machine's shared memory, the objects that Coterie identified as the job's are deleted when the
        job finishes.
      tests:
        - test_host_shared_memory_of_a_job_is_removed_after_it
        - test_foreign_shm_files_are_not_attributed_to_the_job
    - promise: >-
        Steps cannot reach the abstract Unix sockets of processes outside their job (`bwrap`, `landlock`; Linux 6.12 and
        later).
      tests:
        - test_host_abstract_sockets_are_unreachable
    - promise: >-
        With `job_network: own`, steps can reach neither the machine's 127.0.0.1 nor its abstract sockets.
      tests:
        - test_host_loopback_and_abstract_sockets_are_unreachable
        - test_missing_network_helper_never_falls_back_to_the_host_network
        - test_a_socket_that_is_bound_to_the_jobs_interface_cannot_reach_the_hosts_loopback
    - promise: >-
        A job from a fork or Dependabot runs only in the [strict sandbox](../concepts/isolation.md), unless the owner
        sets `untrusted_isolation: standard` or the forge sends it to a [self-hosted runner](../guides/runners.md).
      tests:
        - test_a_machine_without_the_firewall_declines_only_untrusted_jobs
        - test_a_container_action_never_starts
    - promise: >-
        The strict sandbox hides the owner's files outside the [directories that it shows](../concepts/isolation.md),
        this machine's addresses and local networks.
      tests:
        - test_with_the_owners_directories
        - test_shown_directories_keep_their_tokens_and_data_private
        - test_the_runner_reads_no_hidden_file_for_a_job
        - test_only_public_addresses_and_exceptions_are_reachable
        - test_a_network_that_the_machine_joins_during_a_job_is_blocked
        - test_the_owners_files_beside_an_installation_are_hidden
    - promise: >-
        The strict sandbox hides the credentials in the proxy variables unless `job_env` lists them, and the files in
        `/etc` with a [recognizable login](../concepts/isolation.md).
      tests:
        - test_the_proxys_credentials_are_withheld_unless_the_owner_lists_them
        - test_any_system_file_with_a_login_is_hidden
        - test_links_in_the_systems_settings_are_followed_to_visible_files
    - promise: >-
        A job cannot read the [known token files](../concepts/isolation.md) inside toolchain directories, or the logins
        in conda's records (`bwrap`, `landlock`).
      tests:
        - test_token_files_in_toolchains_are_hidden
        - test_condas_records_stay_usable_without_their_logins
        - test_no_command_runs_before_the_token_files_are_hidden
    - promise: >-
        A database server that a job starts with `systemctl` does not change the machine's data (`bwrap`).
      tests:
        - test_postgresql_starts_with_a_new_cluster_and_the_jobs_settings
    - promise: >-
        A job cannot restore a hidden file by changing the layers of its overlay mounts.
      tests:
        - test_a_job_cannot_reach_the_layers_of_its_overlays
    - promise: >-
        A step that becomes root in a namespace that it creates gains no access beyond that of its job.
      tests:
        - test_nested_user_namespace_exposes_nothing_more

- subject: Secrets
  promises:
    - promise: >-
        A command or a map is refused if its inputs contain one of its [secrets](../guides/exec.md#secrets). Only the
        submitting machine can read a result that contains one.
      tests:
        - test_an_input_with_a_secret_is_refused
        - test_only_the_submitter_gets_the_result_of_one_command
        - test_only_the_submitter_sees_the_output_of_a_running_command
        - test_each_part_of_an_item_is_checked_and_the_item_is_not_retried
        - test_a_state_with_a_secret_is_not_saved
        - test_a_map_is_checked_like_a_list
        - test_no_planted_credential_leaves_its_owner
    - promise: >-
        Secrets are encrypted for the machines that had the `work` role when the run was submitted.
      tests:
        - test_non_recipient_gets_an_error
    - promise: >-
        A push to a watched repository cannot read secrets that are restricted to another repository.
      tests:
        - test_a_push_cannot_read_the_secrets_of_another_repository
    - promise: >-
        A push to a branch that an environment does not allow receives none of that environment's secrets.
      tests:
        - test_production_requires_main_and_an_approval
    - promise: >-
        A job that uses an environment with approvers waits until one of them approves it. No other decision counts as
        that approval.
      tests:
        - test_only_an_approver_unlocks_an_environment
        - test_a_result_that_a_rerun_keeps_is_no_approval
        - test_approving_a_fork_unlocks_no_environment
    - promise: >-
        Shared secrets are encrypted for admins and for the machines that may run their jobs, and again whenever those
        change.
      tests:
        - test_shared_secrets_are_readable_only_by_workers_and_admins
        - test_secrets_are_reencrypted_when_membership_changes
        - test_secrets_follow_the_policies_of_the_members
    - promise: >-
        A run does not reveal a shared secret to a machine whose policy excludes its repository.
      tests:
        - test_a_run_does_not_carry_a_secret_to_other_members
    - promise: >-
        A rerun passes no secret to a fork or Dependabot, unless an admin explicitly allows it.
      tests:
        - test_only_an_admin_can_pass_a_secret_to_untrusted_code
    - promise: >-
        Only an admin can change shared secrets, variables and environment rules.
      tests:
        - test_only_an_admin_can_change_shared_values
        - test_a_reencrypted_copy_cannot_change_a_secret
    - promise: >-
        A submitter's claim about its repository and ref does not unlock the shared secrets of a protected environment.
      tests:
        - test_protected_secrets_require_a_commit_that_a_poller_fetched
        - test_a_submitted_run_gets_no_shared_secret_of_a_protected_environment
    - promise: >-
        A submitted run can neither start a `workflow_run` that has those secrets, nor save a cache that a fetched
        commit restores.
      tests:
        - test_a_submitted_run_starts_no_workflow_run_with_protected_secrets
        - test_a_submitter_cannot_name_a_cache_scope_of_a_fetched_run
    - promise: >-
        A machine that has only the `submit` role cannot supply a cache to another machine's run.
      tests:
        - test_a_member_that_only_submits_saves_no_cache_that_another_members_run_restores
        - test_a_rerun_whose_first_attempt_is_gone_does_not_count_as_a_pollers
    - promise: >-
        A machine that has only the `submit` role cannot decrypt the local secrets of the workflows that a poller
        registers.
      tests:
        - test_only_pollers_can_decrypt_the_local_secrets_of_a_polled_workflow
    - promise: >-
        A submit from another machine cannot bypass an approval that shared rules require.
      tests:
        - test_a_submit_from_another_machine_cannot_bypass_an_approval
    - promise: >-
        A repository that gets a new ID cannot use an environment without the shared rules that it had.
      tests:
        - test_a_repository_with_a_new_id_cannot_use_an_environment_without_its_rules
        - test_a_removed_repository_keeps_its_environments_closed_and_its_secrets_unused
    - promise: >-
        An environment keeps its shared rules when an admin is restored from a backup or removed, within
        [limits](../concepts/security.md#known-risks). Unreadable rules close it.
      tests:
        - test_rules_survive_the_merge_of_a_restored_admins_histories
        - test_removing_an_admin_keeps_the_rules_that_it_set_before
        - test_all_members_apply_the_rules_of_an_admin_whose_removal_is_voided
        - test_unreadable_rules_close_their_environment
    - promise: >-
        A pattern's secrets reach only the recorded repositories that match it, no fork, and no public repository unless
        requested. A rename or a transfer does not lift its environment rules.
      tests:
        - test_a_patterns_secret_needs_a_matching_private_record
        - test_a_claim_unlocks_no_secret_of_a_patterns_environment
        - test_leaving_a_pattern_closes_its_environments
    - promise: >-
        A local secret is never shared implicitly, nor without the rules that protect it.
      tests:
        - test_local_values_stay_local_until_they_are_shared_with_their_rules
        - test_rules_and_secrets_cannot_be_shared_separately_in_any_order
        - test_rules_for_a_clone_and_a_shared_secret_exclude_each_other_in_any_order
    - promise: >-
        Uncommitted `.secrets`, `.vars` and `.env` files stay out of a source tree, also in subdirectories and nested
        clones.
      tests:
        - test_value_files_enter_a_source_tree_only_as_committed
        - test_value_files_are_excluded_in_subdirectories_and_nested_clones
    - promise: >-
        Untracked files of credentials stay on the submitter, unless `--include` has their exact paths.
      tests:
        - test_untracked_credentials_stay_behind_and_are_named
        - test_credentials_are_no_items
        - test_an_output_starts_without_credentials
        - test_maps_and_workflows_leave_credentials_behind
    - promise: >-
        An excluded file is in no history that travels, and a branch has no untracked file or hidden edit.
      tests:
        - test_an_excluded_file_is_in_no_history_that_travels
        - test_untracked_files_stay_behind_and_are_named
        - test_a_branch_has_no_hidden_edit
    - promise: >-
        Code from a fork cannot read stored secrets.
      tests:
        - test_environment_secrets_are_withheld_when_the_rules_deny_the_run
    - promise: >-
        Dependabot's code gets only the secrets that an admin released to it.
      tests:
        - test_dependabot_gets_only_the_secrets_that_were_released_to_it
    - promise: >-
        Each trigger has the authority that [Security](../concepts/security.md) lists for it, and delegation never adds
        to it.
      tests:
        - test_each_trigger_has_its_own_authority
        - test_a_privileged_event_saves_no_caches_wherever_its_workflow_comes_from
        - test_delegation_never_gains_authority_or_loses_the_requester
    - promise: >-
        A rerun gives no local secret to files that another machine chose, and a poller's rerun confirms nothing that
        another submitter wrote.
      tests:
        - test_a_debug_rerun_gives_no_local_secret_to_another_members_files
        - test_a_rerun_takes_only_the_stored_secrets_that_its_own_run_had
        - test_a_poller_repeats_the_first_run_and_not_a_submitters_copy
        - test_a_fetched_rerun_keeps_no_result_of_a_submitters_copy
        - test_a_rerun_keeps_no_false_facts_if_its_own_do_not_fit
    - promise: >-
        A machine cannot use another machine's encrypted secrets in its own run.
      tests:
        - test_secrets_cannot_be_reused_by_another_submitter
    - promise: >-
        Secrets are masked in program output, including in [common encodings](../guides/secrets.md).
      tests:
        - test_masks_output_of_common_encoders
        - test_an_annotation_is_masked_before_it_is_shortened
        - test_an_error_in_the_secrets_of_a_call_is_masked
    - promise: >-
        A secret is masked even if color codes or control characters are inserted into it, provided that a terminal
        still shows it in one piece.
      tests:
        - test_secret_with_embedded_control_characters_is_masked
    - promise: >-
        The token that a checkout uses never appears on a command line.
      tests:
        - test_token_never_appears_in_a_command_line

- subject: OpenID Connect
  note: >-
    The [known risks](../concepts/security.md#known-risks) say which machines can obtain a job's token.
  promises:
    - promise: >-
        Claims name only resolved refs.
      tests:
        - test_a_called_job_names_the_workflow_that_was_resolved
    - promise: >-
        Forks, Dependabot, `coterie submit`, and trial, debug and shadow runs get no token.
      tests:
        - test_only_trusted_commits_that_a_poller_fetched_get_tokens
    - promise: >-
        A machine gets a token only for an attempt that it holds, and only as the poller's plan allows.
      tests:
        - test_only_the_holder_of_the_current_attempt_gets_a_token
        - test_claiming_a_job_that_may_not_run_gains_no_token
        - test_a_forged_expansion_gains_no_token
    - promise: >-
        No token is valid for more than five minutes after a quorum has stored the end of its attempt.
      tests:
        - test_a_signer_that_is_cut_off_signs_nothing
        - test_a_signer_that_was_paused_catches_up_before_it_signs
        - test_a_restored_signer_does_not_count_toward_the_quorum
        - test_a_delay_after_the_voters_have_responded_does_not_extend_a_token
    - promise: >-
        Only admins can publish a key, and a removed machine's keys are no longer exported.
      tests:
        - test_only_current_admins_are_signers
        - test_a_removed_admin_leaves_no_key_under_the_name_of_another
    - promise: >-
        A restored signer neither exports nor publishes a key whose withdrawal a quorum has stored.
      tests:
        - test_a_restored_signer_neither_exports_nor_publishes_withdrawn_keys
    - promise: >-
        The `actor` of a token is never a name that a machine or a committer has chosen.
      tests:
        - test_the_actor_is_claimed_only_if_the_forge_has_named_it

- subject: Shells in paused jobs
  note: >-
    A [shell](../guides/debugging.md) has exactly its job's rights, including its secrets. The machine that runs the job
    checks each client against its authenticated peer ID, the current roles and the machine's current policy.
  promises:
    - promise: >-
        Only the machine that requested a debug run, or an admin, can attach.
      tests:
        - test_only_the_requester_and_admins_attach_and_each_use_is_recorded
        - test_a_member_cannot_attach_to_the_debug_run_of_another
    - promise: >-
        A shell closes when its client's machine loses the role that allowed it.
      tests:
        - test_a_session_ends_when_its_member_loses_the_role
    - promise: >-
        A machine cannot divert a client by listing another machine's job as paused.
      tests:
        - test_only_the_holder_of_a_claim_can_list_a_pause
    - promise: >-
        A debug rerun gets at most the secrets that its requester would get by submitting. It never counts as a commit
        that a poller fetched.
      tests:
        - test_a_debug_rerun_has_its_requesters_secrets_and_reports_nothing
    - promise: >-
        A debug run cannot use an environment that is protected, restricted to some refs, or in need of approval.
      tests:
        - test_a_debug_run_is_denied_protected_environments
        - test_the_jobs_machine_denies_an_environment_that_the_submitter_did_not
    - promise: >-
        A machine whose policy has `shells: false` takes no debug runs. Its `submitters` list also binds admins.
      tests:
        - test_a_machine_that_forbids_shells_is_not_assigned_debug_runs
        - test_the_policy_also_binds_an_admin
    - promise: >-
        `coterie policy log` records each shell, command, retry and skip before it takes effect.
      tests:
        - test_only_the_requester_and_admins_attach_and_each_use_is_recorded
        - test_log_escapes_what_a_terminal_would_hide
    - promise: >-
        A job pauses only if every machine can see that its run is a debug run.
      tests:
        - test_a_job_does_not_pause_if_only_its_plan_is_marked
    - promise: >-
        The `github.token` of a debug run cannot write.
      tests:
        - test_a_debug_run_has_no_write_token_even_if_it_claims_to_be_fetched
    - promise: >-
        A debug run reports no commit status.
      tests:
        - test_a_debug_rerun_has_its_requesters_secrets_and_reports_nothing
    - promise: >-
        A debug run is a trial run, so it sends no notification and starts no `workflow_run`.
      tests:
        - test_a_debug_run_is_a_trial_run_whose_results_are_never_reused
        - test_a_trial_run_neither_breaks_nor_fixes_a_branch
        - test_only_the_run_of_a_commit_triggers_workflow_run
    - promise: >-
        A debug run saves no caches, even in jobs that never pause.
      tests:
        - test_a_debug_run_saves_no_caches
    - promise: >-
        A rerun never keeps the jobs of a debug run.
      tests:
        - test_a_debug_run_is_a_trial_run_whose_results_are_never_reused
    - promise: >-
        A debug run is never recorded as a rerun, and cannot be at-most-once.
      tests:
        - test_a_debug_run_is_marked_and_is_no_rerun
    - promise: >-
        Agents cannot reach a paused job under `--read-only`, and secrets are masked in the output that they get.
      tests:
        - test_read_only_server_has_no_mutating_tools
        - test_an_agent_debugs_a_rerun_without_seeing_its_secrets

- subject: Membership and permissions
  promises:
    - promise: >-
        Other users of the machine cannot use the daemon, unless they are in the group that `socket_group` specifies.
      tests:
        - test_other_users_are_rejected_unless_a_group_is_configured
    - promise: >-
        A machine that is not an admin cannot cancel another machine's run or replace another machine's registered
        workflow, with [some exceptions](../concepts/security.md#known-risks).
      tests:
        - test_unauthorized_cancel_names_who_may_cancel_and_writes_nothing
        - test_name_registered_by_another_member_is_rejected_with_a_hint
        - test_only_a_poller_gives_a_run_a_place_among_the_deployments_of_a_ref
        - test_only_a_pollers_run_can_take_the_place_of_an_event
        - test_registering_a_workflows_name_gives_no_right_to_cancel_its_events
        - test_a_false_expansion_gives_no_right_to_cancel_a_job
        - test_a_false_lamport_time_does_not_select_the_first_rules
        - test_a_worker_cannot_cancel_a_scheduled_job_with_a_void_submission
        - test_pruning_gives_no_right_to_cancel_a_retained_run
    - promise: >-
        A used or expired invitation does not admit a machine, unless a [misbehaving
        machine](../concepts/security.md#known-risks) forwards its request.
      tests:
        - test_used_up_invitation_reports_who_used_it
        - test_rejects_an_invitation_that_has_expired_by_the_local_clock
    - promise: >-
        A machine that joins later never displaces an existing member of the coterie, regardless of the order in which
        events arrive.
      tests:
        - test_every_order_of_every_small_history_converges
    - promise: >-
        A temporary machine gets only the files of unfinished runs that it may take, and no named state, shared secret or
        protected job, [unless its invitation grants those](../operation/machines.md#what-a-temporary-machine-can-read).
      tests:
        - test_it_reads_nothing_of_the_past
        - test_random_faults_give_it_no_file_that_it_may_not_read
        - test_random_faults_give_it_no_named_state
        - test_random_faults_encrypt_no_shared_secret_for_it
        - test_it_cannot_pose_as_the_machine_that_a_job_names
        - test_an_artifact_passes_between_them_but_naming_an_old_file_gives_no_access
        - test_secrets_are_encrypted_only_for_those_with_the_privilege
        - test_the_voters_grant_no_protected_job_to_a_machine_that_ignores_its_restrictions
    - promise: >-
        A machine without a sandbox runs only its own jobs, unless its owner has set `isolation: host`.
      tests:
        - test_a_machine_without_a_sandbox_runs_only_its_own_jobs
        - test_jobs_of_other_machines_wait_until_the_owner_accepts_that
    - promise: >-
        A removed machine is disconnected, and its work continues on other machines.
      tests:
        - test_machine_removed_during_a_job_can_rejoin_with_a_new_invitation
    - promise: >-
        A removed machine can neither receive the other machines' messages nor discover their addresses.
      tests:
        - test_remaining_members_switch_to_a_new_alias
        - test_removed_peer_cannot_install_its_own_key
    - promise: >-
        Events that an admin writes after its removal have no effect, even if they are backdated, with [some
        exceptions](../concepts/security.md#known-risks).
      tests:
        - test_events_of_a_removed_member_have_no_effect
        - test_backdating_changes_nothing
        - test_the_key_of_an_admin_whose_departure_is_confirmed_excludes_nobody
    - promise: >-
        Removing an admin revokes its invitations.
      tests:
        - test_rejects_revoked_invitations_and_removed_keys
        - test_a_secondary_key_admits_no_member_that_cannot_be_removed
        - test_a_revoked_invitation_adds_no_role_to_a_member
    - promise: >-
        The holder of the recovery key from `coterie init` can remove a machine that uses the founder's stolen key.
      tests:
        - test_recovery_key_outranks_a_stolen_founder_key
        - test_a_second_entry_of_the_founder_does_not_revoke_the_recovery_key
        - test_no_recovery_key_precedes_that_of_the_genesis
        - test_the_first_recovery_key_is_admitted_after_a_later_one_removed_the_founder
    - promise: >-
        Commands, errors and logs hide the login in a setting's URL.
      tests:
        - test_no_output_has_the_password_of_a_setting
        - test_errors_hide_the_login_of_a_url
    - promise: >-
        The recovery key is never written to a log file.
      tests:
        - test_recovery_key_is_shown_only_on_a_terminal_or_in_json
    - promise: >-
        No machine can pose as a duplicate of another without having that machine's key. Only the machine's own user and
        admins can drain it.
      tests:
        - test_other_peers_cannot_fake_a_duplicate
        - test_only_drain_commands_from_admins_are_applied
    - promise: >-
        A machine that has only the `submit` role cannot suppress notifications or other machines' pings, or dispatch a
        workflow in another machine's name.
      tests:
        - test_each_topic_requires_its_own_authority
        - test_only_a_pollers_registration_can_name_the_file_to_dispatch
    - promise: >-
        A removal has no effect unless its author is authorized to remove that machine.
      tests:
        - test_unauthorized_removal_is_ignored
        - test_a_role_op_cannot_turn_a_member_into_a_secondary_key
        - test_an_entry_that_cannot_be_validated_is_no_removal_notice
        - test_a_demoted_admins_backdated_event_is_no_removal_notice

- subject: Decisions
  promises:
    - promise: >-
        A vote does not replace the `submit` role: no machine starts a job because a voter has decided about its run.
      tests:
        - test_a_voter_without_the_submit_role_cannot_start_a_job
        - test_only_the_granted_job_continues_if_a_removal_covers_the_submission
    - promise: >-
        A former voter that was removed cannot regain its place. Only an admin can undo a forced change.
      tests:
        - test_a_member_cannot_publish_a_decision_for_a_former_voter
        - test_only_a_removal_keeps_a_voter_from_continuing_its_epoch
        - test_replaced_voters_cannot_overtake_forced_ones
        - test_an_admin_replaces_a_voter_that_has_used_up_all_positions
    - promise: >-
        A machine that is not an admin and has never been a voter cannot change a final result, apart from [some
        exceptions](../concepts/security.md#known-risks).
      tests:
        - test_a_seal_needs_a_quorum_of_the_runs_voters
        - test_a_later_expansion_does_not_change_a_final_run
        - test_a_task_name_with_the_same_key_does_not_reopen_a_final_run
    - promise: >-
        A forged run, claim, transition or vote makes no other machine write invalid events or repeat a decision
        endlessly.
      tests:
        - test_a_run_that_names_a_future_epoch_is_not_decided_endlessly
        - test_a_cycle_of_transitions_is_not_confirmed_endlessly
        - test_no_attempt_follows_the_last_possible_one
        - test_a_job_with_too_many_groups_gets_no_unreadable_grant
        - test_a_voter_accepts_only_a_value_that_fits_into_an_event

- subject: People
  promises:
    - promise: >-
        An action counts as a [person's](../guides/sign-in.md) only if the machine that recorded it could vouch at that
        position in its log.
      tests:
        - test_a_members_word_counts_only_while_it_may_vouch
        - test_all_members_ignore_a_voucher_that_has_lost_its_role
    - promise: >-
        No machine acts for a person without the role for it.
      tests:
        - test_nothing_is_written_for_a_person_without_the_role
    - promise: >-
        Only people with write access can rerun, cancel and dispatch, and only for commits that a poller fetched.
      tests:
        - test_only_writers_rerun_cancel_and_dispatch
    - promise: >-
        Only a person who is listed, or is in a listed team, can approve. Taking over a login gains nothing.
      tests:
        - test_a_person_approves_only_by_their_id_or_team
        - test_a_deployment_needs_a_listed_person_who_did_not_start_it
    - promise: >-
        With `--prevent-self-review`, whoever [started a run](../guides/deploy.md), as by a push, a dispatch or a rerun,
        cannot approve it. If the forge names nobody, no person can.
      tests:
        - test_a_schedules_actor_is_the_pusher_even_after_the_forge_has_forgotten
        - test_only_a_pollers_event_has_no_member_that_started_it
        - test_the_jobs_machine_rejects_a_self_review_that_a_member_let_through
        - test_a_member_cannot_approve_what_it_submitted_or_reran
        - test_everyone_who_reran_a_run_of_a_chain_has_started_the_next_one
    - promise: >-
        A comment acts once, only as its author wrote it, and approves only the commit that it names.
      tests:
        - test_a_comment_reruns_once
        - test_edited_old_and_partial_comments_and_bots_do_nothing
        - test_a_comment_approves_only_the_full_id_of_a_forks_current_head
    - promise: >-
        A job cannot write a comment command.
      tests:
        - test_a_job_cannot_write_a_command
        - test_a_job_cannot_write_a_command_through_graphql

- subject: Network
  promises:
    - promise: >-
        A machine that is not a member of the coterie learns nothing about the coterie, apart from [what DHT nodes
        see](../operation/network.md).
      tests:
        - test_non_member_learns_nothing_about_the_coterie
        - test_a_stranger_that_connects_is_not_used_as_a_node
    - promise: >-
        Invalid input from any machine, including one that has not joined, can at most close that machine's connection.
        It does not affect other machines.
      tests:
        - test_fuzzed_input_affects_only_its_own_connection
        - test_a_forged_entry_closes_only_its_own_connection
        - test_an_entry_that_is_sent_twice_gets_a_valid_witness
        - test_an_offset_beyond_the_largest_file_reads_nothing
        - test_an_unreadable_file_fails_only_its_request
        - test_an_unexpected_error_in_a_handler_ends_only_its_stream
        - test_an_unexpected_error_fails_only_its_launch
    - promise: >-
        Connections from machines that have not joined cannot crowd out those of members of the coterie.
      tests:
        - test_non_members_cannot_exhaust_member_connections

- subject: Files and stored data
  promises:
    - promise: >-
        Automatic cleanup never deletes the files of unfinished runs, or files that were stored [before an
        upgrade](../operation/upgrading.md).
      tests:
        - test_an_active_run_keeps_its_files
        - test_legacy_data_is_retained_until_the_owner_frees_it
    - promise: >-
        The daemon loads a state snapshot only if the same machine wrote it and it has not been modified.
      tests:
        - test_corrupt_snapshot_is_ignored
        - test_snapshot_of_another_key_is_ignored
    - promise: >-
        Only an admin can prune old runs from the history. Other machines keep a run for a week after they received it,
        or for their own `keep.days` if that is shorter, unless they [must catch up](../concepts/security.md#known-risks). Pruning
        never removes the list of machines or registered workflows.
      tests:
        - test_checkpoint_from_a_non_admin_is_ignored
        - test_checkpoint_is_applied_once_its_events_are_old_locally
        - test_a_checkpoint_waits_for_a_week_or_the_whole_retention_period
        - test_checkpoint_with_a_wrong_permanent_fingerprint_is_ignored
        - test_a_checkpoint_that_hides_beside_a_valid_one_is_not_applied_after_a_restart
    - promise: >-
        A machine that is not an admin cannot erase another machine's shared values, rules or voters by sending it a
        pruned clock, apart from [what it has yet to receive](../concepts/security.md#known-risks).
      tests:
        - test_a_peer_that_lacks_nothing_does_not_replace_its_clock
        - test_a_transfer_cannot_erase_what_its_receiver_knows
    - promise: >-
        An artifact's name cannot cause a download to write outside the destination directory.
      tests:
        - test_invalid_artifact_name_aborts_before_any_download
        - test_rejects_path_traversal_in_an_artifact_name_from_a_peer
    - promise: >-
        Downloads do not follow symbolic links out of the destination directory, and source trees cannot be extracted
        outside their own directory.
      tests:
        - test_does_not_follow_symlinks_out_of_the_target_directory
        - test_rejects_malicious_archives
    - promise: >-
        A [spare copy](../guides/faster-jobs.md) comes from a verified archive, is hidden from sandboxed jobs, and
        reaches one job that may restore the caches of its scope.
      tests:
        - test_spare_is_built_only_from_an_intact_blob
        - test_jobs_cannot_see_or_change_a_spare
        - test_spare_cache_equals_an_extraction_and_is_used_once
        - test_spare_checkouts_follow_the_scopes_of_the_cache
        - test_forks_share_no_spare_checkout_with_other_runs
    - promise: >-
        A cache is extracted only to the paths that the job specified. Those paths may lead through symbolic links, but
        no link inside them can lead a file out, even if it existed before.
      tests:
        - test_restore_rejects_entries_outside_the_cached_paths
        - test_existing_links_do_not_lead_out_of_the_cached_paths
        - test_dots_in_a_name_do_not_lead_through_a_link
        - test_rejected_archive_overwrites_nothing
    - promise: >-
        Workflows and checkouts cannot read files outside their repository and the mirror directory.
      tests:
        - test_cannot_call_a_workflow_outside_the_repository
        - test_a_called_workflow_cannot_be_a_link_to_the_machines_file
        - test_no_chain_of_links_leads_out_of_a_tree
        - test_mirror_lookup_rejects_path_traversal
    - promise: >-
        Evicting a cache never deletes an artifact, a log or a source tree.
      tests:
        - test_blob_referenced_elsewhere_is_not_removable_with_a_cache

- subject: Denial of service
  promises:
    - promise: >-
        Step output is processed in linear time, and other work can run between lines.
      tests:
        - tests/daemon/actions/runner/test_growth.py
        - test_slow_lines_do_not_starve_other_tasks
        - test_the_file_of_a_problem_has_a_limited_number_of_parts
        - test_a_leased_file_is_not_waited_for
    - promise: >-
        A very long `PATH` set by a step does not block other work.
      tests:
        - test_shell_lookup_does_not_block_the_event_loop
        - test_built_in_actions_search_the_path_in_a_thread
    - promise: >-
        Matching file patterns, artifact patterns and problem matchers takes bounded time.
      tests:
        - test_many_stars_do_not_cause_catastrophic_backtracking
        - test_slow_pattern_times_out
        - test_rejects_a_pattern_that_is_expensive_to_compile
        - test_filters_that_would_take_too_long_are_not_matched
        - test_all_matches_of_an_artifact_pattern_share_one_time_limit
    - promise: >-
        A pushed workflow file that is a symbolic link to a pipe, or that is excessively large, does not block other
        work.
      tests:
        - test_a_workflow_symlink_to_a_pipe_does_not_block
        - test_an_oversized_workflow_is_skipped
    - promise: >-
        A commit whose files or called workflows cannot be stored on disk does not stop the poller.
      tests:
        - test_a_name_that_no_file_can_have_fails_only_its_workflow
        - test_a_tree_that_cannot_be_packed_stops_no_poller
    - promise: >-
        The commits and workflow files of an unapproved fork neither block the daemon nor stop it.
      tests:
        - test_a_fork_whose_workflows_are_slow_to_read_blocks_nothing_and_is_read_once
        - test_an_error_in_the_parser_fails_only_its_workflow
        - test_aliases_of_long_text_cannot_grow_without_bound
        - test_a_head_with_an_invalid_date_is_merged
        - test_an_unexpected_error_in_a_sync_stops_no_poller
    - promise: >-
        A job cannot make its machine write an event that the others cannot decode.
      tests:
        - test_no_artifact_or_cache_makes_a_result_invalid
        - test_the_clock_writes_a_decodable_event_or_nothing
    - promise: >-
        If a task blocks the daemon's event loop, the log identifies that task.
      tests:
        - test_blocking_task_is_logged_once_with_its_stack
    - promise: >-
        If the daemon is killed during two attempts of the same job, the job is not attempted a third time.
      tests:
        - test_job_is_not_retried_after_crashing_two_daemons

- subject: GitHub and other forges
  promises:
    - promise: >-
        A newly added repository deploys only under the forge's reviewers and branch rules, or under rules that an admin
        has set, and runs no workflow that is disabled there unless it is named.
      tests:
        - test_a_deployment_needs_the_forges_approval_and_branches
        - test_deployments_wait_while_the_rules_are_unreadable
        - test_a_deployment_waits_until_its_environment_is_released
        - test_a_disabled_workflow_runs_only_if_it_is_named
    - promise: >-
        A job that names a secret does not start if a job that it needs was skipped for its platform.
      tests:
        - test_a_job_with_a_secret_does_not_follow_a_skipped_platform
    - promise: >-
        A workflow tag is not enough to run code. Workflows from GitHub start only if the policy's `allow` key lists
        their repository and ref.
      tests:
        - test_disallowed_repositories_are_not_fetched
        - test_only_allowed_refs_trigger_runs
    - promise: >-
        A repository that another machine recorded gets this machine's token only if its owner added or allowed that
        repository.
      tests:
        - test_a_recorded_url_gets_a_token_only_if_this_machine_allows_its_host
        - test_a_rewritten_record_does_not_redirect_the_token
    - promise: >-
        A repository that begins to match a [pattern](../guides/organization.md) waits for an admin. With `--auto`, that
        still holds for public repositories, forks and recreated ones, and a removed one stays removed.
      tests:
        - test_a_new_repository_waits_for_an_admin_and_then_gets_the_patterns_options
        - test_auto_adds_only_new_private_repositories_that_are_not_forks
        - test_a_recreated_repository_waits_and_a_removed_one_stays_removed
        - test_a_shared_pattern_is_scanned_by_servers_but_changed_only_by_admins
        - test_a_removal_outlasts_a_machine_that_added_the_repository_without_knowing_of_it
    - promise: >-
        A GitHub App's key is encrypted only for the machines to which an admin gives it, and is not a secret that jobs
        can name.
      tests:
        - test_only_the_member_to_which_an_admin_gives_the_key_can_read_it
    - promise: >-
        A credential that is shared with the servers can be decrypted only by its giver and by machines that have been
        servers. It is sent only to its host, and a machine's own token is shared only on request.
      tests:
        - test_only_its_giver_and_servers_can_decrypt_a_shared_credential
        - test_a_shared_token_goes_only_to_its_host
        - test_a_machines_own_token_is_shared_only_on_request_and_wins_there
    - promise: >-
        A shared setting cannot name a file or a variable, and its secrets reach only the machines that use it.
      tests:
        - test_a_shared_value_never_names_a_file_or_a_variable
        - test_a_machine_validates_a_received_value_again
        - test_secrets_in_settings_reach_only_the_machines_that_need_them
    - promise: >-
        A machine that has only the `submit` role cannot make a poller see a push, deletion or pull request that did not
        happen.
      tests:
        - test_a_submitter_cannot_forge_the_events_of_a_discovered_repository
        - test_each_topic_requires_its_own_authority
    - promise: >-
        A client cannot make its run count as fetched by a poller.
      tests:
        - test_a_client_cannot_claim_that_its_commit_was_fetched
    - promise: >-
        Nothing from a fork's pull request runs until its head commit is approved.
      tests:
        - test_a_fork_waits_for_approval_and_pull_request_target_is_opt_in
        - test_a_forks_ref_gives_the_approved_commit_after_a_later_push
        - test_a_ref_that_can_receive_the_head_of_a_pull_request_starts_nothing
        - test_two_repositories_through_pull_requests_rotation_and_failover
    - promise: >-
        No job of a fork's commit starts on a machine that knows that the commit was rejected in that pull request.
      tests:
        - test_a_job_that_has_not_started_fails_once_the_rejection_arrives
        - test_only_a_merge_lifts_the_rejection_of_a_pull_request_target_run
    - promise: >-
        A fork's run cannot write a cache that the base branch or a run with secrets restores.
      tests:
        - test_no_run_with_secrets_reads_the_caches_of_a_fork
        - test_two_repositories_through_pull_requests_rotation_and_failover
        - test_only_an_admin_can_pass_a_secret_to_untrusted_code
    - promise: >-
        A run that may use a branch's environments restores no cache that an unmerged pull request saved.
      tests:
        - test_a_run_on_the_base_branch_restores_nothing_that_the_head_saved
    - promise: >-
        A fork's commit is approved only by the ID of its request, and the privileged runs that a fork or Dependabot
        causes check out their code only on request.
      tests:
        - test_a_forks_commit_is_decided_only_by_its_id
        - test_a_forks_commit_is_checked_out_only_on_request
        - test_dependabots_commit_is_checked_out_only_on_request
        - test_a_merge_into_dependabots_branch_makes_no_update_trusted
        - test_the_previous_head_is_untrusted_unless_it_is_the_base
        - test_a_chain_of_workflow_runs_recognizes_the_code_that_caused_it
    - promise: >-
        A machine that has only the `submit` role cannot change a commit's status with other files, secrets or caches.
      tests:
        - test_a_submitters_rerun_is_reported_only_if_it_changes_nothing
        - test_a_rerun_that_changes_a_task_or_the_event_is_not_reported
        - test_a_rerun_that_selects_other_shared_secrets_is_not_reported
        - test_a_reported_rerun_restores_no_cache_that_a_submitter_can_save
        - test_a_run_without_a_provenance_is_reported_only_if_a_poller_started_it
        - test_a_rerun_of_an_unfinished_run_cannot_repeat_its_deployment
    - promise: >-
        Such a machine's rerun cannot replace the artifacts that a job downloads from a fetched run, or from the run
        that started its `workflow_run`.
      tests:
        - test_a_submitters_rerun_cannot_replace_the_artifacts_of_a_fetched_run
        - test_a_workflow_run_reads_the_attempt_that_started_it
    - promise: >-
        A job that gates a privileged job is never reused, and a privileged job does not start behind a reused gate.
      tests:
        - test_gates_always_run
        - test_a_privileged_job_does_not_start_behind_a_reused_gate
    - promise: >-
        A [reused result](../concepts/reuse.md) is final, recent, and from trusted code on a machine that may run the
        job. It rests on no cache that the job cannot restore, and passes no outputs or artifacts from another ref to a
        privileged job, even through a cache or another run.
      tests:
        - test_only_the_identical_jobs_are_reused
        - test_outputs_and_artifacts_are_carried_unless_they_reach_a_privileged_job
        - test_what_another_ref_produced_cannot_enter_a_cache
        - test_other_runs_cannot_read_the_artifacts_of_a_tainted_run
    - promise: >-
        A push cannot trigger or cancel the runs of another repository.
      tests:
        - test_workflow_run_follows_only_its_own_repository
        - test_groups_are_confined_to_their_repository_or_fork
    - promise: >-
        The GitHub token is never sent to another server, even if a link or a redirect points there.
      tests:
        - test_the_token_is_never_sent_to_another_server
    - promise: >-
        A webhook delivery is accepted only if it has a valid signature, and once per delivery ID. Replaying it under
        another ID only causes a fetch, as long as the daemon [remembers it](../concepts/security.md#known-risks).
      tests:
        - test_a_replay_under_another_id_names_no_pusher
        - test_unsigned_and_malformed_deliveries_are_rejected
        - test_each_push_is_handled_once_over_http
    - promise: >-
        No self-hosted runner starts while public repositories could use it, unless you explicitly allow that.
      tests:
        - test_no_runner_starts_once_public_repositories_are_allowed
        - test_rejects_public_repositories_and_user_accounts
        - test_an_organization_that_allows_public_repositories_is_rejected
    - promise: >-
        When Coterie reports text from a job to GitHub, that text cannot inject markup or mention users.
      tests:
        - test_user_text_cannot_inject_markup_or_mentions
    - promise: >-
        Coterie never runs programs that are specified in the Git configuration of a watched repository, except when it
        accepts a job's push.
      tests:
        - test_programs_from_the_git_config_are_never_run

- subject: The job's token
  note: >-
    A job never receives the credential behind [its token](../guides/job-token.md). The machine that holds the
    credential checks each request against the clock and the run's plan.
  promises:
    - promise: >-
        The token is read-only unless the workflow grants more, and expires with the attempt.
      tests:
        - test_the_token_is_required_read_only_by_default_and_expires
        - test_a_job_overrides_its_workflow_and_never_exceeds_its_caller
    - promise: >-
        Only the machine that runs a task can use its token, and it cannot obtain more permissions than the workflow
        grants.
      tests:
        - test_only_the_holder_of_a_running_attempt_is_served
        - test_permissions_are_bounded_by_the_plan_and_the_provenance
    - promise: >-
        A pull request from a fork, and a run that no authorized poller fetched, get no write access.
      tests:
        - test_permissions_are_bounded_by_the_plan_and_the_provenance
    - promise: >-
        The token cannot introduce workflow files that no person has pushed, change those of the default branch, change
        settings or protected branches, or imitate a `coterie:` status.
      tests:
        - test_a_forbidden_push_changes_nothing
        - test_no_permission_reaches_settings_workflows_or_other_repositories
    - promise: >-
        The token cannot give a fork's commit a tag or a branch through the API.
      tests:
        - test_the_api_cannot_put_a_forks_commit_on_a_tag_or_branch
    - promise: >-
        A job's pushes start no workflows, and neither do the forge's reactions to them, apart from the [listed
        exceptions](../differences/forge.md).
      tests:
        - test_no_sequence_of_pushes_starts_a_workflow
        - test_a_false_old_commit_does_not_run_a_forks_workflow
        - test_a_pull_request_that_a_jobs_push_merges_starts_nothing
        - test_side_effects_lookups_and_payloads
        - test_a_job_gains_nothing_from_a_draft_or_a_scheduled_merge
        - test_a_request_to_code_owners_after_a_jobs_push_starts_nothing
    - promise: >-
        A job that runs Dependabot's code can change only Dependabot's branches, and cannot write releases.
      tests:
        - test_dependabots_job_changes_only_dependabots_branches
        - test_dependabots_job_pushes_only_to_dependabots_branches
    - promise: >-
        On Gitea, the token cannot add commits to an open pull request that merges automatically, or reopen one.
      tests:
        - test_a_job_cannot_hide_a_scheduled_merge
    - promise: >-
        The token cannot change Coterie's own comments, or protected tags whose
        [rules the relay can read](../differences/forge.md).
      tests:
        - test_tag_rulesets_apply_even_if_the_credential_may_bypass_them
        - test_a_job_uses_gitea_through_the_member_with_the_credential
        - test_a_job_can_neither_change_nor_imitate_coteries_comment
    - promise: >-
        Issues and pull requests each need their own permission, through REST and GraphQL. In a public repository,
        either permission reads the routes that they share.
      tests:
        - test_issues_and_pull_requests_need_their_own_permissions
        - test_reading_private_issues_and_pull_requests_needs_their_own_permissions
        - test_graphql_needs_the_same_permissions_as_rest
        - test_a_search_counts_only_the_kind_of_item_that_a_job_may_read
    - promise: >-
        The credential reads and changes only the run's own repository, apart from public reads, shared actions, and
        [references and names that another repository takes over](../differences/forge.md).
      tests:
        - test_a_jobs_commit_closes_only_the_issues_of_its_repository
        - test_other_requests_get_neither_the_credential_nor_the_token
        - test_graphql_cannot_leave_the_repository
        - test_no_parameter_of_any_route_leads_out_of_the_repository
        - test_no_lfs_request_leads_out_of_the_repository
        - test_no_mutation_changes_another_repository
        - test_no_graphql_link_reveals_more_than_a_name
    - promise: >-
        The forge changes only the refs that the relay checked, whatever names a job uses.
      tests:
        - test_gitea_reads_every_name_as_the_relay_does
        - test_the_forwarded_push_means_what_was_checked
        - test_a_release_creates_only_the_tag_that_the_relay_checked
        - test_releases_and_deletions_of_tags_take_turns
    - promise: >-
        The token reveals no content of other private repositories, unless one takes the repository's
        name during the job.
      tests:
        - test_a_job_gets_another_repositorys_large_file_only_by_uploading_it
        - test_a_token_reveals_nothing_from_private_repositories_on_gitea
        - test_a_read_only_token_sees_neither_other_repositories_nor_drafts
        - test_removing_the_owner_from_a_comparison_leads_to_no_other_route
    - promise: >-
        Actions are fetched without the user's Git credentials, and untrusted jobs get no mirrors.
      tests:
        - test_actions_are_fetched_without_the_users_credentials
        - test_untrusted_jobs_get_local_sources_only_if_they_are_public
    - promise: >-
        Shared workflows and actions reach only the private repositories of the same owner, and no fork. A record that
        another poller wrote cannot make a machine read a repository that its owner has not added.
      tests:
        - test_a_job_gets_only_what_is_shared_with_its_repository
        - test_an_option_shares_actions_with_the_owners_private_repositories
        - test_a_record_alone_shares_nothing
    - promise: >-
        A shadow run gets no credential except a read-only token.
      tests:
        - test_a_shadow_run_gets_no_credential_of_its_machine
    - promise: >-
        Images are pulled without the user's registry logins, except for trusted jobs at `host` or with
        `container_credentials`.
      tests:
        - test_the_owners_registry_logins_are_used_only_on_request
    - promise: >-
        A job can download only the artifacts of its own repository.
      tests:
        - test_a_job_finds_only_runs_of_its_repository_by_their_exact_ids
    - promise: >-
        The forge's answers do not reveal the credential.
      tests:
        - test_an_lfs_batch_keeps_signed_links_but_never_reveals_the_credential
        - test_the_repository_is_returned_without_its_clone_token
    - promise: >-
        An installation token is limited to the repository and the job's permissions, never has the App's access to
        Administration, and is revoked when the job ends.
      tests:
        - test_an_installation_token_is_scoped_and_revoked

- subject: Dashboard and HTTP endpoints
  promises:
    - promise: >-
        The metrics port serves only metrics, and only to clients that present its token. Access from other machines
        requires TLS.
      tests:
        - test_the_token_grants_access_only_to_the_metrics
        - test_non_loopback_metrics_require_tls
    - promise: >-
        A run link cannot be guessed, and gives read-only access to one run. It shows no inputs, outputs, summaries or
        artifacts.
      tests:
        - test_a_run_link_grants_read_access_to_only_its_run
        - test_a_run_link_shows_only_results_and_logs
    - promise: >-
        A badge reveals only the status of one branch, and only to those who have its link.
      tests:
        - test_a_badge_shows_only_the_status_of_its_branch
    - promise: >-
        A revoked run link never works again on a machine that has the revocation, and only an admin can issue a new
        one.
      tests:
        - test_a_revoked_run_link_never_works_again
        - test_the_link_of_a_rerun_hides_what_it_reuses_from_a_revoked_run
        - test_only_an_admin_can_undo_the_revocation_of_a_run_link
    - promise: >-
        A machine cannot replace or displace the URL under which an admin's machine serves run links.
      tests:
        - test_a_member_cannot_displace_an_admins_url_or_reissue_a_revoked_link
    - promise: >-
        `coterie mcp --http` rejects requests that lack its token, and requests from other websites.
      tests:
        - test_rejects_a_request_without_a_valid_token
        - test_rejects_a_foreign_host_or_origin_even_with_the_token
    - promise: >-
        Other users of the machine and job steps can load only the empty [dashboard](../guides/dashboard.md), without
        any data.
      tests:
        - test_client_without_a_session_gets_only_the_static_page
        - test_dashboard_rejects_steps
    - promise: >-
        Other websites, DNS rebinding attacks and programs on other ports can neither read data nor perform actions
        through the dashboard.
      tests:
        - test_rejects_cross_origin_requests
        - test_rejects_unknown_host_header
        - test_cookie_leaked_to_another_port_grants_no_access
    - promise: >-
        The sign-in URL of the dashboard works only once, and never appears on a browser's command line.
      tests:
        - test_token_can_be_used_by_only_one_browser
        - test_token_is_not_on_the_browser_command_line
    - promise: >-
        Content that jobs produce is never served as part of the dashboard's origin, and names are displayed as plain
        text.
      tests:
        - test_artifacts_and_logs_are_served_as_untrusted_content
        - test_summary_is_rendered_as_sanitized_markdown
        - test_overview_shows_running_failed_and_waiting_runs_on_a_phone
    - promise: >-
        The dashboard displays step output as plain text, and interprets only color codes.
      tests:
        - test_log_line_keeps_colors_and_drops_other_control_sequences

- subject: Sign-in
  note: >-
    The server denies every API route that `features/people/web/routes.py` does not list.
  promises:
    - promise: >-
        No route, list, count or error reveals anything about a repository that the person cannot read, and no route
        administers machines.
      tests:
        - test_a_reader_sees_nothing_of_another_repository_through_any_route
        - test_lists_counts_and_filters_cover_only_readable_runs
        - test_a_short_id_is_resolved_among_the_readable_runs
        - test_reasons_cover_only_readable_repositories
        - test_a_reader_sees_neither_the_row_nor_the_reasons_of_another_repository
        - test_a_repository_does_not_inherit_the_runs_of_its_namesake
    - promise: >-
        The change feed names only visible runs. Open streams end when the permission, the session or the link does.
      tests:
        - test_the_feed_is_scoped_and_ends_with_the_access
    - promise: >-
        A write has the person's authority, never the machine's, and other websites cannot cause one.
      tests:
        - test_writes_are_made_as_the_person_and_only_from_the_site
    - promise: >-
        A sign-in completes only in the browser that started it (state and PKCE), and never redirects to another site.
      tests:
        - test_a_sign_in_needs_its_state_its_verifier_and_a_readable_repository
        - test_a_sign_in_never_redirects_to_another_site
    - promise: >-
        Scripts cannot read the session's cookie, and with TLS it is never sent without. It contains no token of the
        forge.
      tests:
        - test_a_sign_in_starts_on_one_member_and_ends_on_another
    - promise: >-
        Machines that may not vouch, and removed machines, cannot make a session.
      tests:
        - test_only_current_vouching_members_can_make_a_session
    - promise: >-
        Signing out invalidates every copy of the cookie, and no other machine can undo it.
      tests:
        - test_signing_out_invalidates_copies_of_the_cookie
        - test_a_sign_out_takes_effect_or_fails
    - promise: >-
        Logs and artifacts are never rendered as part of the site.
      tests:
        - test_job_output_is_never_part_of_the_site
    - promise: >-
        Requests and responses have [limits](limits.md).
      tests:
        - test_a_flooded_link_does_not_affect_other_links
        - test_responses_use_a_bounded_amount_of_memory_and_time
        - test_the_records_that_one_request_decodes_are_limited
        - test_large_responses_count_even_if_the_allowance_is_used_up
        - test_no_connection_switches_to_http2
        - test_a_person_cannot_use_up_the_rate_limit_of_the_forge
        - test_long_headings_and_errors_do_not_fill_the_index
    - promise: >-
        Clients without a session cannot displace the connections of people.
      tests:
        - test_links_and_people_displace_only_their_own_connections
        - test_clients_that_have_left_do_not_use_up_the_connections
    - promise: >-
        A run's page lists no policies or quotas of machines, and the error for an unavailable file names no machine.
      tests:
        - test_an_unavailable_log_names_no_machine
        - test_a_run_shows_no_policy_or_quota_of_a_machine

- subject: Notifications and untrusted text
  promises:
    - promise: >-
        Names and text from other people cannot send control sequences or bidirectional controls to your terminal.
      tests:
        - test_form_prompts_cannot_control_the_terminal
        - test_no_secret_remains_after_stripping_control_sequences
        - test_escaped_control_characters_in_a_summary_cannot_control_the_terminal
    - promise: >-
        Commands, logs and errors never show the full URL of a notification target or a monitoring ping.
      tests:
        - test_config_command_redacts_urls
        - test_error_shows_the_location_but_no_secret
        - test_debug_logs_never_contain_the_target_url
    - promise: >-
        Text from jobs cannot inject mentions, images, HTML or disguised links into notifications. [A few
        services](../guides/notifications.md) still apply formatting such as bold text.
      tests:
        - test_apprise_text_has_markup_and_mentions_escaped
        - test_markup_that_apprise_passes_on_is_escaped
    - promise: >-
        Log lines are posted on a public repository only if you opt in, and cannot inject markup or mentions.
        Annotations, which can quote the log, [need no opt-in](../guides/repositories.md).
      tests:
        - test_public_repositories_get_comments_only_on_request
        - test_job_output_cannot_leave_its_code_block
    - promise: >-
        [Test reports](../guides/failures.md) are masked like logs, cannot define entities, are limited in size, and are
        read only from the job's own directories.
      tests:
        - test_secrets_in_reports_are_masked
        - test_a_bad_report_is_a_problem_and_spares_the_others
        - test_only_the_reports_that_the_job_wrote_count
    - promise: >-
        A fork's run can neither mark nor unmark a test of a trusted run as flaky.
      tests:
        - test_forks_and_other_unlike_runs_do_not_mark_a_test
        - test_forks_cannot_displace_the_evidence
    - promise: >-
        Forks and pull requests cannot change how the tests of another run are divided among its shards.
      tests:
        - test_untrusted_and_incomplete_runs_do_not_count
        - test_a_submitted_run_counts_only_for_its_own_machine
    - promise: >-
        A signed notification does not follow redirects.
      tests:
        - test_a_signed_message_follows_no_redirect
    - promise: >-
        `coterie plan` warns if a `run` script directly expands a branch name, or an event's title, body, message, name
        or description. It does not find every command injection.
      tests:
        - test_untrusted_input_in_a_script_is_reported_once_with_a_fix
        - test_scripts_of_called_workflows_are_checked

- subject: Hosts
  promises:
    - promise: In a virtual machine, a sandboxed job cannot read the host's home directories in their usual locations.
      tests:
        - test_finds_windows_drives_with_homes_and_the_homes_of_a_mac
        - test_the_search_path_of_windows_exposes_nothing
    - promise: Coterie's AppArmor profile is attached only to launchers, each of which only one allowed user can execute.
      tests:
        - test_the_profile_is_attached_only_to_launchers
        - test_only_an_allowed_user_can_execute_a_launcher
