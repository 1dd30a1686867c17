/* AWS-LC's destructors dismantle its random generator when the process exits. A client that made a handshake after
 * that, in the program's own destructor or on another thread, would hang or abort the process. */
SECTIONS {
    /DISCARD/ : { *(.fini_array .fini_array.*) }
} INSERT AFTER .text;
