//! The variables that an import does not compare, with the reasons. Any other is compared, also an unknown one.
//!
//! Names are separated by spaces, and a `*` at either end stands for any text.

use crate::import::dialect;

/// The reason, and the names. A dialect may have more. Those that Sixfold fixes or reserves have their reasons in [`mysql::settings`].
const NEVER_COMPARED: [(&str, &str); 9] = [
    (
        "they describe the server's build and its host, and nobody sets them",
        "have_* hostname large_files_support license lower_case_file_system protocol_version server_uid version \
         version_* character_set_system skip_external_locking",
    ),
    (
        "each instance has its own paths, listeners and certificates",
        "basedir character_sets_dir lc_messages_dir plugin_dir tmpdir innodb_tmpdir ignore_db_dirs back_log extra_port \
         extra_max_connections host_cache_size proxy_protocol_networks ssl_* tcp_*",
    ),
    (
        "they decide only what is logged or measured",
        "log_* general_log general_log_file slow_* long_query_time min_examined_row_limit sql_log_off core_file \
         max_digest_length optimizer_trace* performance_schema* profiling* userstat innodb_monitor_* \
         innodb_status_output* innodb_print_all_deadlocks innodb_deadlock_report innodb_cmp_per_index_enabled \
         innodb_ft_aux_table innodb_ft_enable_diag_print",
    ),
    (
        "they belong to the source's replication and its role in that, which the cluster does not take over",
        "binlog_* max_binlog_* expire_logs_days gtid_* init_slave master_verify_checksum max_relay_log_size \
         read_binlog_speed_limit read_only relay_log* replicate_* report_* rpl_* slave_* sql_slave_skip_counter \
         sync_master_info sync_relay_log* wsrep_*",
    ),
    (
        "they size caches, buffers and thread pools for the source's host, and change no result",
        "*_alloc_block_size *_prealloc_size bulk_insert_buffer_size join_buffer_size join_buffer_space_limit \
         mrr_buffer_size net_buffer_length preload_buffer_size read_buffer_size read_rnd_buffer_size \
         rowid_merge_buff_size sort_buffer_size tmp_table_size tmp_memory_table_size large_page* locked_in_memory \
         metadata_locks_* mhnsw_max_cache_size open_files_limit query_cache_* stored_program_cache \
         table_definition_cache table_open_cache* thread_* debug_no_thread_alarm innodb_adaptive_hash_index* \
         innodb_buf_dump_* innodb_buffer_pool_chunk_size innodb_buffer_pool_dump_* innodb_buffer_pool_filename \
         innodb_buffer_pool_in_core_dump innodb_buffer_pool_load_* innodb_buffer_pool_size_* innodb_ft_cache_size \
         innodb_ft_total_cache_size innodb_ft_sort_pll_degree innodb_numa_interleave innodb_old_blocks_* \
         innodb_open_files innodb_sort_buffer_size innodb_spin_wait_delay innodb_sync_spin_loops \
         innodb_prefix_index_cluster_optimization",
    ),
    (
        "they tune InnoDB for the source's disks, and a volume is written in another way",
        "flush flush_time innodb_adaptive_flushing* innodb_autoextend_increment innodb_change_buffer_max_size \
         innodb_defragment* innodb_disable_sort_file_cache innodb_fast_shutdown innodb_file_per_table innodb_flush* \
         innodb_io_capacity* innodb_linux_aio innodb_log_* innodb_lru_* innodb_max_dirty_pages_* innodb_max_purge_* \
         innodb_max_undo_log_size innodb_purge_* innodb_random_read_ahead innodb_read_ahead_threshold \
         innodb_read_io_threads innodb_write_io_threads",
    ),
    (
        "they serve the server's own encryption, in place of which Sixfold encrypts volumes",
        "encrypt_* file_key_management_* hashicorp_key_management_* innodb_default_encryption_key_id \
         innodb_encrypt_temporary_tables innodb_encryption_*",
    ),
    (
        "they apply to engines whose tables become InnoDB",
        "aria_* myisam_* key_buffer_size key_cache_* concurrent_insert default_storage_engine storage_engine \
         delay_key_write delayed_* max_delayed_threads max_insert_delayed_threads ft_*",
    ),
    (
        "they follow from the client's handshake, or from a variable that is compared",
        "character_set_client character_set_connection character_set_database character_set_results \
         collation_connection collation_database old_alter_table sql_big_selects system_time_zone",
    ),
];

/// Their defaults differ between releases, without a change of results. Either side must have chosen another value.
const COMPARED_IF_CHOSEN: &str = "optimizer_* histogram_* old_mode session_track_system_variables";

fn is_among(patterns: &str, name: &str) -> bool {
    patterns.split(' ').any(|pattern| {
        match (pattern.strip_prefix('*'), pattern.strip_suffix('*')) {
            (Some(end), _) => name.ends_with(end),
            (_, Some(start)) => name.starts_with(start),
            _ => name == pattern,
        }
    })
}

/// Whether a cluster of this series takes a value of the user's choice for this option.
pub(super) fn is_settable(series: &str, option: &str) -> bool {
    mysql::settings::check_for(series, option, "any value").is_ok()
}

pub(super) fn is_compared(series: &str, option: &str) -> bool {
    let settings = &dialect::of_version(series).settings;
    let mut exempt = NEVER_COMPARED.iter().chain(settings.never_compared);
    let is_exempt = exempt.any(|(_, names)| is_among(names, option));
    is_among(settings.always_compared, option) || is_settable(series, option) && !is_exempt
}

pub(super) fn is_compared_only_if_chosen(option: &str) -> bool {
    is_among(COMPARED_IF_CHOSEN, option)
}
